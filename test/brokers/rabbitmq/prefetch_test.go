//go:build integration

package rabbitmq_test

import (
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// unsettled returns the number of unacknowledged deliveries of a queue. It queries the queue
// process, because management statistics are several seconds old.
func (p *fixture) unsettled(queue string) int {
	p.Helper()
	out := p.server.Control(p, "eval", "{ok, {_, Of}, _} = ra:local_query({'"+p.vhost()+"_"+queue+"', node()}, fun rabbit_fifo:overview/1), maps:get(num_checked_out, Of).")
	n, err := strconv.Atoi(strings.TrimSpace(out))
	if err != nil {
		p.Fatalf("unexpected reply from queue %s: %q", queue, out)
	}
	return n
}

// prefetchResize checks that unacknowledged deliveries never exceed the workers' total concurrency,
// and that they drop to the lower limit after a worker stops.
func (p *fixture) prefetchResize() {
	const queue = "queue:windows:r"
	atMost := func(n int, when string) {
		p.Helper()
		for range 2 {
			if is := p.unsettled(queue); is > n {
				p.Errorf("%s: got %d unacknowledged messages, want at most %d", when, is, n)
			}
		}
	}
	for range 30 {
		p.publish("windows", "r", "x")
	}
	six, first := harness.WorkManually(p, p.mesh.Connect(client.DrainTimeout(harness.Timeout)), "windows", "r", client.Concurrency(6))
	held := make([]harness.ManualDelivery, 0, 6)
	for range 6 {
		held = append(held, harness.Receive(p, "a delivery to the first worker", six))
	}
	two, _ := harness.WorkManually(p, p.client, "windows", "r", client.Concurrency(2))
	harness.Receive(p, "a delivery to the second", two).End <- nil
	last := []harness.ManualDelivery{harness.Receive(p, "another", two), harness.Receive(p, "another", two)}
	atMost(8, "with both")
	stopped := make(chan error, 1)
	go func() { stopped <- first.Stop(p.Context()) }()
	last[0].End <- nil
	last[0] = harness.Receive(p, "a delivery for the freed slot", two)
	atMost(8, "while the first worker ends")
	for _, d := range held {
		d.End <- nil
	}
	if err := harness.Receive(p, "the first worker to stop", stopped); err != nil {
		p.Error(err)
	}
	for i := range last { // settle the deliveries received under the old, higher prefetch limit
		last[i].End <- nil
		last[i] = harness.Receive(p, "another", two)
	}
	p.awaitPrefetch(queue, 2)
	harness.Await(p, "the lower prefetch to apply", func() bool { return p.unsettled(queue) == 2 })
	for _, d := range last {
		d.End <- nil
	}
}
