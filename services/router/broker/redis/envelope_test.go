//go:build !no_redis

package redis

import (
	"errors"
	"io"
	"testing"

	client "github.com/redis/go-redis/v9"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/drivertest"
)

func TestCodec_RoundTrip(t *testing.T) {
	t.Parallel()
	for _, body := range []string{"", "text é", "\x00\xff"} {
		sample := drivertest.Sample()
		w := &driver.Outgoing{Message: sample.Message, Meta: &message.Meta{Attempt: 1, Spans: sample.Meta.Spans}}
		w.Message.Body = []byte(body)
		payload, err := encode("orders", w.Message, w.Meta.Spans)
		if err != nil {
			t.Fatal(err)
		}
		if diff := drivertest.Diff(new(decode(string(payload))), w); diff != "" {
			t.Error(diff)
		}
	}
}

func TestDecode_InvalidEnvelopeBecomesPayload(t *testing.T) {
	t.Parallel()
	const id = `"id":"01890000-0000-7000-8000-000000000000"`
	for _, payload := range []string{"", "text", `{"waybill":1}`, `{"waybill":2,` + id + `}`, `{"waybill":1,` + id + `,"headers":{"a b":"\n"}}`} {
		d := decode(payload)
		if d.Own || string(d.Message.Body) != payload || d.Meta.Attempt != 1 || d.Message.ID == decode(payload).Message.ID {
			t.Errorf("got %+v with body %q, want an external message with a new ID and body %q", d, d.Message.Body, payload)
		}
	}
}

func TestWriteError_DistinguishesRejectionFromUnknownResult(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ err, want error }{{nil, nil}, {client.Nil, driver.ErrRejected}, {io.EOF, driver.ErrUnconfirmed}} {
		if got := new(Broker).writeError("topic:t", c.err); !errors.Is(got, c.want) {
			t.Errorf("%v: got %v, want %v", c.err, got, c.want)
		}
	}
}
