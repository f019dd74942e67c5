package router_test

import (
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"strconv"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router"
)

// 1 MB is the default max_payload of NATS, with which a commit holds less than a NATS message.
func TestPublish_TooLargeNamesTrueLimit(t *testing.T) {
	t.Parallel()
	f := newFixtureWithMaxPayload(t, 1<<20)
	logFile, err := os.CreateTemp(t.TempDir(), "log")
	f.must(err)
	t.Cleanup(func() { logFile.Close() })
	f.log = slog.New(slog.NewTextHandler(logFile, nil))
	f.startRouter("a", withOneShard)
	startupLog, err := os.ReadFile(logFile.Name())
	f.must(err)
	// namedLimit publishes a payload and returns the first limit in the refusal, or 0 if it is stored.
	namedLimit := func(size int) int {
		reply, err := f.nc.RequestWithContext(f.timeoutContext(), clientwire.PublishQueueSubject("e1", "r"), make([]byte, size))
		f.must(err)
		refused := protocol.ParseErrorBody(reply.Data)
		if refused == nil {
			return 0
		}
		match := regexp.MustCompile(`limit of (\d+)`).FindStringSubmatch(refused.Message)
		if refused.Code != protocol.CodePayloadTooLarge || match == nil {
			t.Fatalf("%d bytes: got %v, want PAYLOAD_TOO_LARGE with a limit", size, refused)
		}
		limit, err := strconv.Atoi(match[1])
		f.must(err)
		return limit
	}
	limit := namedLimit(1_000_000)
	remote, _ := router.LargestPayloads(1 << 20)
	for _, lowered := range []int{remote, limit} {
		if want := fmt.Sprintf("level=WARN .*max_payload.* bytes=%d ", lowered); !regexp.MustCompile(want).Match(startupLog) {
			t.Errorf("got the startup log\n%s\nwant a match of %q", startupLog, want)
		}
	}
	for size, want := range map[int]int{500_000: limit, limit + 1: limit, limit: 0} {
		if got := namedLimit(size); got != want {
			t.Errorf("%d bytes: got a limit of %d, want %d (0 if stored)", size, got, want)
		}
	}
}
