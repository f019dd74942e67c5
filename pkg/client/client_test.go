package client

import (
	"bufio"
	"fmt"
	"net"
	"testing"
)

// serveAccountLimit accepts one connection. Like NATS, it announces the account's max_payload after the first PONG, so
// that the announcement is only certain to precede the second.
func serveAccountLimit(listener net.Listener, limit int) {
	conn, err := listener.Accept()
	if err != nil {
		return
	}
	defer conn.Close()
	const info = `INFO {"proto":1,"headers":true,"max_payload":%d}` + "\r\n"
	fmt.Fprintf(conn, info, 8<<20)
	for lines, pings := bufio.NewScanner(conn), 0; lines.Scan(); {
		if lines.Text() != "PING" {
			continue
		}
		pings++
		if pings == 2 {
			fmt.Fprintf(conn, info, limit)
		}
		fmt.Fprint(conn, "PONG\r\n")
	}
}

func TestConnect_KnowsMaxPayloadOfAccount(t *testing.T) {
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	go serveAccountLimit(listener, 1024)
	c, err := Connect(t.Context(), "nats://"+listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close(t.Context())
	if got := c.nc.MaxPayload(); got != 1024 {
		t.Errorf("got the limit %d, want 1024", got)
	}
}
