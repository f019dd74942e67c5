package porttest_test

import (
	"net"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
)

func TestAddress_StaysReservedAcrossRestarts(t *testing.T) {
	address := porttest.Address(t)
	for range 2 {
		l, err := net.Listen("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
		if lock, err := net.ListenPacket("udp", address); err == nil {
			lock.Close()
			t.Fatalf("another caller could reserve %s", address)
		}
	}
}
