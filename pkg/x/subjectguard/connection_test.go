package subjectguard_test

import (
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/x/subjectguard"
)

// frozenServer is a dialer whose server sends its greeting and nothing more.
type frozenServer struct {
	greeting string
	running  sync.WaitGroup
}

func (s *frozenServer) Dial(string, string) (net.Conn, error) {
	client, server := net.Pipe()
	if s.greeting != "" {
		s.running.Go(func() { _, _ = io.WriteString(server, s.greeting) })
	}
	s.running.Go(func() { _, _ = io.Copy(io.Discard, server) }) // as the kernel of a frozen host does
	return client, nil
}

func TestConnection_GivesUpOnFrozenServerWithinTimeout(t *testing.T) {
	for stage, greeting := range map[string]string{
		"no greeting":        "",
		"partial greeting":   `INFO {"server_id":`,
		"malformed greeting": "INFO {\r\n",
		"other protocol":     "SSH-2.0\r\n",
		"greeting":           "INFO {}\r\n",
		"TLS greeting":       `INFO {"tls_required":true}` + "\r\n",
	} {
		for mode, option := range map[string]nats.Option{"plain": nil, "TLS": nats.Secure(), "handshake first": nats.TLSHandshakeFirst()} {
			t.Run(stage+"/"+mode, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					server, start := &frozenServer{greeting: greeting}, time.Now()
					defer server.running.Wait()
					_, err := nats.Connect("nats://frozen", option, nats.SetCustomDialer(server), subjectguard.Connection)
					if elapsed := time.Since(start); err == nil || elapsed > nats.DefaultTimeout {
						t.Errorf("got the error %v after %v, want one within %v", err, elapsed, nats.DefaultTimeout)
					}
				})
			})
		}
	}
}
