//go:build integration

package redis_test

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/drivertest"
	adapter "github.com/waybill-mq/waybill/services/router/broker/redis"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestVersion_IsListedWithoutPermission(t *testing.T) {
	server := live.StartRedis(t, "user default on nopass &* -@all +ping +publish +subscribe +unsubscribe")
	for _, parameters := range []string{"", "?protocol=2"} {
		harness.Start(t, harness.OnRedis(t, server.URL()+parameters, "")...).CheckVersion("redis", live.RedisMajor()+".")
	}
}

func TestSizeLimit_IsReportedToPublisher(t *testing.T) {
	m := harness.Start(t, harness.OnRedis(t, live.StartRedis(t, "proto-max-bulk-len 1mb").URL(), "")...)
	m.CheckSizeLimit(client.Topic("limited"), bytes.Repeat([]byte{0xff}, 900<<10), "proto-max-bulk-len")
}

// The largest message does not fit into the socket's buffers, so Redis closes the connection while it is written.
func TestSizeLimit_RefusesOnlyLargeMessages(t *testing.T) {
	server := live.StartRedis(t, "proto-max-bulk-len 1mb")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	d, err := adapter.New(driver.Config{ID: "redis", Options: fmt.Appendf(nil, `{"redis_url":%q}`, server.URL())})
	must(err)
	t.Cleanup(func() { must(d.Close(context.Background())) })
	must(d.Open(t.Context()))
	conn := d.Connect(t.Context())
	write := func(size int) <-chan error {
		w, result := drivertest.Sample(), make(chan error, 1)
		w.Kind, w.Topic, w.Message.Body, w.Done = driver.KindPublish, "limited", bytes.Repeat([]byte("x"), size), func(err error) { result <- err }
		must(conn.Encode(w))
		conn.Write(w)
		return result
	}
	const limit = 1 << 20
	sizes := []int{1, limit, 1, 1, 8 * limit, limit, limit - 2048, 1}
	var results []<-chan error
	for _, size := range sizes {
		results = append(results, write(size))
	}
	for i, size := range sizes {
		err := harness.Receive(t, "the result of a write", results[i])
		if isRefused := protocol.CodeOf(err) == protocol.CodePayloadTooLarge && strings.Contains(err.Error(), "proto-max-bulk-len"); isRefused != (size >= limit) || err != nil && !isRefused {
			t.Errorf("got %v for %d bytes, want PAYLOAD_TOO_LARGE from %d bytes and success below", err, size, limit)
		}
	}
	must(conn.Unavailable())
	server.Command(t, "CONFIG", "SET", "proto-max-bulk-len", "2mb")
	must(harness.Receive(t, "the result after the limit was raised", write(limit)))
}
