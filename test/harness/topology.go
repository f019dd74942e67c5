package harness

import (
	"context"
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/pkg/client"
)

// OfflineObserver subscribes an observer (a durable subscriber) to a topic and stops it. The
// returned function restarts the observer and waits until it has received the messages with the
// given ids.
func (m *Mesh) OfflineObserver(c *client.Client, topic, id string) (receive func(ids []string)) {
	m.t.Helper()
	received := make(chan string, 100)
	observe := func() *client.Worker {
		w, err := c.Observe(m.t.Context(), topic, func(_ context.Context, d *client.Delivery) error {
			received <- d.ID
			return nil
		}, client.ObserverID(id))
		if err != nil {
			m.t.Fatal(err)
		}
		return w
	}
	// The delivery shows that the router's consumer is connected. A consumer that connected later
	// would declare the queue again.
	w := observe()
	Publish(m.t, c, client.Topic(topic), "first")
	Receive(m.t, "the first message for observer "+id, received)
	if err := w.Stop(m.t.Context()); err != nil {
		m.t.Fatal(err)
	}
	return func(ids []string) {
		m.t.Helper()
		observe()
		seen := map[string]bool{}
		for _, want := range ids {
			for !seen[want] {
				seen[Receive(m.t, "message "+want+" for observer "+id, received)] = true
			}
		}
	}
}

// PublishNumbers publishes the numbers below n and returns the message ids.
func (m *Mesh) PublishNumbers(c *client.Client, to client.Destination, n int) []string {
	m.t.Helper()
	ids := make([]string, n)
	for i := range ids {
		ids[i] = Publish(m.t, c, to, strconv.Itoa(i)).MessageID
	}
	return ids
}

// AwaitBrokerWarning waits until a warning of the broker contains text.
func (m *Mesh) AwaitBrokerWarning(broker, text string) {
	m.t.Helper()
	Await(m.t, "a broker warning about "+text, func() bool {
		return strings.Contains(strings.Join(m.Brokers()[broker].Warnings, "\n"), text)
	})
}
