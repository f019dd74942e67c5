package client

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/subjectguard"
)

// scriptedServer is a dialer whose server completes the login. It sends script before its reply to the next ping.
type scriptedServer struct {
	script  string
	running sync.WaitGroup
}

func (s *scriptedServer) Dial(string, string) (net.Conn, error) {
	client, server := net.Pipe()
	s.running.Go(func() {
		_, _ = io.WriteString(server, `INFO {"headers":true,"max_payload":1000}`+"\r\n")
		for lines, script := bufio.NewScanner(server), ""; lines.Scan(); {
			if strings.HasPrefix(lines.Text(), "PING") {
				_, _ = io.WriteString(server, script+"PONG\r\n")
				script = s.script
			}
		}
	})
	return client, nil
}

// The SDK uses only the public API of nats.go, but relies on details that its documentation does not promise.
func TestNATSClient_KeepsUndocumentedBehavior(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := &scriptedServer{script: "MSG a\r2 1 0\r\n\r\n" + "HMSG b 2 16 16\r\nNATS/1.0 503\r\n\r\n\r\n" +
			`INFO {"max_payload":99}` + "\r\n" + `-ERR 'Permissions Violation for Publish to "c"'` + "\r\n"}
		defer server.running.Wait()
		denials, first, second := make(chan error, 1), make(chan *nats.Msg, 2), make(chan *nats.Msg, 2)
		nc, err := nats.Connect("nats://scripted", nats.SetCustomDialer(server), subjectguard.Connection,
			nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) { denials <- err }))
		if err != nil {
			t.Fatalf("nats.go has changed: failed to connect through subjectguard.Connection: %v", err)
		}
		defer nc.Close()
		check := func(behavior string, got, want any) {
			t.Helper()
			if fmt.Sprint(got) != fmt.Sprint(want) {
				t.Fatalf("nats.go has changed: it no longer %s: got %v, want %v", behavior, got, want)
			}
		}
		for _, messages := range []chan *nats.Msg{first, second} {
			_, err := nc.ChanSubscribe("*", messages)
			check("subscribes", err, nil)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		check("flushes", nc.FlushWithContext(ctx), nil)
		check("passes earlier messages to their channels before a flush returns", []int{len(first), len(second)}, []int{1, 1})
		check("reads through the dialer's connection", (<-first).Subject, "a?2")
		check("reports a status as a header", (<-second).Header.Get(protocol.HeaderStatus), protocol.StatusNoResponders)
		check("applies the max_payload of a later INFO", nc.MaxPayload(), 99)
		synctest.Wait()
		check("reports a denied publish", len(denials), 1)
		subject, _ := natsauth.DeniedSubject(<-denials)
		check("quotes a denied subject", subject, "c")
	})
}
