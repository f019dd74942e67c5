//go:build integration

package artemis_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/services/router/broker/brokertest/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// TestCutAgainAndAgain: connections are cut while handlers have messages, so often that
// the broker leaves one with a consumer that is gone now and then. Each comes again, in
// order where order counts, and none comes once more after it was handled, also when the
// broker gives up what it had kept.
func TestCutAgainAndAgain(t *testing.T) {
	t.Parallel()
	const queues, messages = 24, 3
	server := live.StartArtemis(t)
	link := harness.NewProxy(t, server.Address())
	p := on(t, server, "stomp://waybill:waybill@"+link.Address())
	all := make([]*cutQueue, queues)
	for n := range all {
		q := &cutQueue{T: t, name: "cut-" + strconv.Itoa(n), atOnce: messages}
		opts := []client.WorkOption{client.Concurrency(1000)} // each handler runs on
		if n%2 == 0 {
			q.atOnce, opts = 1, append(opts, client.FIFO())
		}
		all[n] = q
		q.deliveries, _ = p.work(q.name, "tasks", opts...)
		for m := range messages {
			p.publish(client.Queue(q.name, "tasks"), strconv.Itoa(m))
		}
	}
	for range harness.Rounds(t, 10, 40) {
		for _, q := range all {
			q.come(0)
		}
		link.Cut()
	}
	for _, q := range all {
		for first := 0; first < messages; first += q.atOnce {
			for _, d := range q.come(first) {
				d.End <- nil
			}
		}
		p.awaitRest(q.name, "tasks", 0)
	}
	server.Kill(t)
	server.Start(t)
	for _, q := range all {
		harness.Await(t, q.name+" to be empty", func() bool { return server.Queues(t)[q.name+"/tasks"].Messages == 0 })
	}
	for _, q := range all {
		if len(q.deliveries) > 0 {
			t.Errorf("%s gives %s once more", q.name, (<-q.deliveries).Data)
		}
	}
	p.noErrors()
	t.Logf("messages were given from memory %d times", strings.Count(p.mesh.Process().Output(), "they are handled from memory"))
}

// cutQueue is a queue that gives so many of its messages at once.
type cutQueue struct {
	*testing.T
	name       string
	atOnce     int
	deliveries <-chan harness.Taken
}

// come takes what the queue gives at once, which begins with a message.
func (q *cutQueue) come(first int) map[string]harness.Taken {
	q.Helper()
	come := make(map[string]harness.Taken)
	for len(come) < q.atOnce {
		d := harness.Receive(q, fmt.Sprintf("%s to give %d messages from %d on", q.name, q.atOnce, first), q.deliveries)
		come[string(d.Data)] = d
		if d.Attempt != 1 {
			q.Errorf("%s gives %s as attempt %d", q.name, d.Data, d.Attempt)
		}
	}
	for n := range q.atOnce {
		if _, is := come[strconv.Itoa(first+n)]; !is {
			q.Errorf("%s gives %v, not what begins with %d", q.name, come, first)
		}
	}
	return come
}
