//go:build integration

package console_test

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// order is the payload of the shop's messages. Its ledger ID does not fit a JavaScript number.
type order struct {
	ID       string `json:"order_id"`
	Customer struct {
		Email   string `json:"email"`
		Country string `json:"country"`
	} `json:"customer"`
	Amount   int    `json:"amount_cents"`
	Currency string `json:"currency"`
	LedgerID uint64 `json:"ledger_id"`
	Express  bool   `json:"express"`
}

func orderJSON(n int, currency string) []byte {
	o := order{ID: fmt.Sprint("ORD-", 10000+n), Amount: 990 + n*37%20000, Currency: currency, LedgerID: 9007199254740993, Express: n%3 == 0}
	o.Customer.Email, o.Customer.Country = fmt.Sprintf("customer%d@example.com", n), "DE"
	data, _ := json.Marshal(o)
	return data
}

var (
	charges  = client.Queue("checkout", "charge")
	orders   = client.Topic("orders.created")
	mail     = client.Job("mail", "default", "mail::send")
	images   = client.Queue("catalog-import-0412", "resize")
	indexing = client.Queue("catalog-import-0412", "index") // has no worker
)

// shop is a small online shop whose workers fail for five reasons.
type shop struct {
	producer *client.Client
	invoiced chan []byte // the payloads that the invoicing worker accepted after a redrive
}

// startIncident starts the shop's workers and returns once 904 of its messages are dead letters. The
// outages are over by then, but orders with an unknown currency and damaged images would fail again.
func startIncident(t *testing.T, url string) *shop {
	t.Helper()
	s := &shop{producer: harness.Connect(t, url, client.Name("storefront")), invoiced: make(chan []byte, 100)}
	s.startWorkers(t, url)
	var messages []client.Message
	dead := 0
	add := func(count int, m client.Message, currency, fault string) {
		for range count {
			m.Data = orderJSON(len(messages), currency)
			m.Headers = map[string]string{"content-type": "application/json", "traceparent": fmt.Sprintf("00-%016x%016x-%016x-01", rand.Uint64(), rand.Uint64(), rand.Uint64())}
			if fault != "" {
				m.Headers["x-fault"] = fault
			}
			messages = append(messages, m)
		}
		if fault != "" || currency != "EUR" {
			dead += count
		}
	}
	add(480, client.Message{To: charges}, "EUR", "503 Service Unavailable")
	add(210, client.Message{To: charges}, "EUR", "429 Too Many Requests")
	add(130, client.Message{To: mail}, "EUR", "timeout")
	add(60, client.Message{To: orders}, "EURO", "")
	add(24, client.Message{To: images}, "EUR", "damaged")
	add(40, client.Message{To: indexing}, "EUR", "")
	add(12, client.Message{To: mail, Delay: 6 * time.Hour}, "EUR", "")
	results, err := s.producer.PublishMany(t.Context(), messages)
	must(t, err)
	for _, r := range results {
		must(t, r.Err)
	}
	awaitDeadLetters(t, url, dead)
	return s
}

func (s *shop) startWorkers(t *testing.T, url string) {
	t.Helper()
	connect := func(name string) *client.Client { return harness.Connect(t, url, client.Name(name)) }
	started := func(_ any, err error) { must(t, err) }
	fails := func(d *client.Delivery) bool { return d.Header("x-fault") != "" && d.Generation == 0 }
	for _, name := range []string{"payments-1", "payments-2"} {
		started(connect(name).Work(t.Context(), "checkout", "charge", func(_ context.Context, d *client.Delivery) error {
			if fails(d) {
				return fmt.Errorf("charge card: payment provider returned HTTP %s (request %s)", d.Header("x-fault"), uuid.New())
			}
			return nil
		}, client.MaxRetries(3), client.Backoff(10*time.Millisecond), client.Concurrency(16)))
	}
	mailer := connect("mailer")
	started(mailer.Define(t.Context(), "mail", client.MaxRetries(1)))
	started(mailer.Handle(t.Context(), "default", "mail::send", func(ctx context.Context, _ []byte) ([]byte, error) {
		if fails(client.JobFromContext(ctx)) {
			return nil, fmt.Errorf("send receipt: dial tcp 10.0.4.%d:587: i/o timeout", 10+rand.IntN(20))
		}
		return nil, nil
	}))
	started(connect("invoicing").Observe(t.Context(), "orders.created", func(_ context.Context, d *client.Delivery) error {
		var o order
		if err := json.Unmarshal(d.Data, &o); err != nil || o.Currency != "EUR" {
			return client.Reject(fmt.Errorf("create invoice for message %s: unknown currency %s", d.ID, o.Currency))
		}
		if d.Generation > 0 {
			s.invoiced <- d.Data
		}
		return nil
	}, client.ObserverID("invoicing")))
	started(connect("analytics").Observe(t.Context(), "orders.created", func(context.Context, *client.Delivery) error { return nil }, client.ConsumerGroup("analytics")))
	started(connect("thumbnailer").Work(t.Context(), "catalog-import-0412", "resize", func(_ context.Context, d *client.Delivery) error {
		if d.Header("x-fault") != "" {
			return client.Reject(fmt.Errorf("decode image %s: unexpected EOF", uuid.New()))
		}
		<-time.After(200 * time.Millisecond) // slow enough for sendTraffic to build a backlog
		return nil
	}, client.Concurrency(4)))
}

// sendTraffic publishes a varying load until ctx ends, so that the charts have something to show.
func (s *shop) sendTraffic(ctx context.Context) {
	ticker := time.NewTicker(500 * time.Millisecond)
	defer ticker.Stop()
	for tick := 0.0; ctx.Err() == nil; tick++ {
		<-ticker.C
		var messages []client.Message
		for n := range int(40 + 18*math.Sin(tick/17) + 8*math.Sin(tick/5)) {
			m := client.Message{To: []client.Destination{charges, orders, mail, images}[n%4], Data: orderJSON(rand.IntN(9000)+1000, "EUR")}
			if n == 0 && math.Sin(tick/23) > 0 {
				m.Headers = map[string]string{"x-fault": "503 Service Unavailable"}
			}
			messages = append(messages, m)
		}
		s.producer.PublishMany(ctx, messages) // a failure only shows in the charts
	}
}

func awaitDeadLetters(t *testing.T, url string, want int) {
	t.Helper()
	nc, err := nats.Connect(url, nats.Timeout(harness.Timeout))
	must(t, err)
	defer nc.Close()
	harness.Await(t, fmt.Sprint(want, " dead letters"), func() bool {
		page, err := admin.AllQueues(t.Context(), nc, nil)
		var dead, moving int64
		for _, q := range page.Queues {
			dead, moving = dead+q.Dead, moving+q.InHandover
		}
		return err == nil && dead == int64(want) && moving == 0
	})
}
