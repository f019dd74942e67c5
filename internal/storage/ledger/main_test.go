package ledger

import (
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"go.uber.org/goleak"

	"github.com/waybill-mq/waybill/pkg/x/testseed"
)

// EnvServer names an environment variable that, if set to "<port> <directory>", makes the test
// binary run as a NATS server that tests can kill.
const EnvServer = "LEDGER_TEST_SERVER"

func TestMain(m *testing.M) {
	testseed.ConfigureRapid()
	if port, dir, ok := strings.Cut(os.Getenv(EnvServer), " "); ok {
		serve(port, dir)
		return
	}
	goleak.VerifyTestMain(m)
}

// serve runs a NATS server until standard input is closed.
func serve(port, dir string) {
	o := &server.Options{Host: "127.0.0.1", JetStream: true, StoreDir: dir, NoSigs: true, NoLog: true, SyncAlways: true, MaxPayload: 8 << 20}
	if _, err := fmt.Sscan(port, &o.Port); err != nil {
		panic(err)
	}
	s, err := server.NewServer(o)
	if err != nil {
		panic(err)
	}
	s.Start()
	_, _ = io.Copy(io.Discard, os.Stdin)
}
