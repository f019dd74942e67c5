//go:build integration

package mixed_test

import (
	"context"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestSingleBroker_RunsPipelines(t *testing.T) {
	t.Parallel()
	for _, k := range kinds {
		t.Run(k.name, func(t *testing.T) {
			t.Parallel()
			m := harness.Start(t, "--config", harness.WriteConfig(t, "adapter: "+k.start(t)))
			p := &pipeline{T: t, kind: k, mesh: m, client: m.Connect()}
			p.checkIsolation()
			p.checkOutcomes()
			p.checkBroadcast()
			p.checkDiagnostic()
		})
	}
}

// pipeline is a mesh on one broker, with a client.
type pipeline struct {
	*testing.T
	kind
	mesh   *harness.Mesh
	client *client.Client
}

// checkIsolation checks that two executions of one pipeline receive only their own messages.
func (p *pipeline) checkIsolation() {
	const each = 20
	executions := []string{"019ce6d0-a", "019ce6d0-b"} // the ids share a prefix
	var handled [2]atomic.Int64
	for n, execution := range executions {
		harness.Work(p, p.client, execution, "scraping.tasks", func(_ context.Context, d *client.Delivery) error {
			if string(d.Data) != execution || d.Execution != execution {
				p.Errorf("%s received a message of %s", execution, d.Data)
			}
			handled[n].Add(1)
			return nil
		})
	}
	for range each {
		for _, execution := range executions {
			if r := publish(p, p.client, client.Queue(execution, "scraping.tasks"), execution); r.Broker != p.name {
				p.Fatalf("publish went to the wrong broker %s", r.Broker)
			}
		}
	}
	for n, execution := range executions {
		p.awaitSettled(execution, "scraping.tasks", 0)
		if handled[n].Load() != each {
			p.Errorf("%s handled %d messages, want all", execution, handled[n].Load())
		}
	}
}

// checkOutcomes checks that a failed message is retried up to the limit, that a rejected one is not
// retried, and that both can be listed and redriven.
func (p *pipeline) checkOutcomes() {
	var runs [3]atomic.Int64
	harness.Work(p, p.client, "outcomes", "tasks", func(_ context.Context, d *client.Delivery) error {
		kind := strings.Index("afr", string(d.Data))
		runs[kind].Add(1)
		switch {
		case d.Generation > 0 || kind == 0:
			return nil
		case kind == 1:
			return errFails
		}
		return client.Reject(errFails)
	}, client.Backoff(backoff/4), client.MaxRetries(3))
	for _, data := range []string{"a", "f", "r"} {
		publish(p, p.client, client.Queue("outcomes", "tasks"), data)
	}
	p.awaitSettled("outcomes", "tasks", 2)
	for kind, want := range []int64{1, 3, 1} {
		if n := runs[kind].Load(); n != want {
			p.Errorf("kind %d was handled %d times, want %d", kind, n, want)
		}
	}
	reasons := map[protocol.Reason]uint32{}
	for _, l := range p.mesh.DeadLetters("/queue/outcomes/tasks") {
		reasons[l.Reason] = l.Attempts
	}
	if len(reasons) != 2 || reasons[protocol.ReasonFailed] != 3 || reasons[protocol.ReasonRejected] != 1 {
		p.Errorf("got dead letter attempts by reason %v, want 3 for failed and 1 for rejected", reasons)
	}
	if n, err := p.mesh.Redrive(wire.DLQOpRequest{Queue: "/queue/outcomes/tasks"}); n != 2 || err != nil {
		p.Errorf("redrove %d dead letters (error %v)", n, err)
	}
	p.awaitSettled("outcomes", "tasks", 0)
}

// checkBroadcast checks that each listener (non-durable topic subscriber) receives a copy of a
// message, and that one listener's failed copy is dead-lettered without affecting the other
// listener.
func (p *pipeline) checkBroadcast() {
	var runs [2]atomic.Int64
	for n := range runs {
		if _, err := p.client.Listen(p.Context(), "config.reloaded", func(context.Context, *client.Delivery) error {
			runs[n].Add(1)
			if n == 0 {
				return errFails
			}
			return nil
		}); err != nil {
			p.Fatal(err)
		}
	}
	r := publish(p, p.client, client.Topic("config.reloaded"), "now")
	if deadLetter := deadLetter(p, p.mesh, "", r.MessageID); deadLetter.Topic != "config.reloaded" || deadLetter.Attempts != 1 {
		p.Errorf("unexpected dead letter %+v", deadLetter)
	}
	harness.Await(p, "both listeners to receive the message", func() bool { return runs[0].Load() == 1 && runs[1].Load() == 1 })
}

// checkDiagnostic checks that the diagnostic endpoint succeeds and lists the route.
func (p *pipeline) checkDiagnostic() {
	harness.Await(p, "the diagnostic to succeed", func() bool {
		request, err := http.NewRequestWithContext(p.Context(), http.MethodPost, p.mesh.HTTP+"/api/v1/system/mq-diagnostic", http.NoBody)
		if err != nil {
			p.Fatal(err)
		}
		resp, err := httpClient.Do(request)
		if err != nil {
			p.Fatal(err)
		}
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		if err != nil || resp.StatusCode != http.StatusOK {
			p.Logf("%d %s: %v", resp.StatusCode, text, err)
			return false
		}
		return strings.Contains(string(text), "scraping.tasks")
	})
}

// httpClient disables keep-alives, which the goroutine leak check would report.
var httpClient = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}

// awaitSettled waits until every message of a route is acknowledged or dead-lettered.
func (p *pipeline) awaitSettled(execution, route string, dead int64) {
	p.Helper()
	harness.Await(p, route+" of "+execution+" to be settled", func() bool {
		q := p.mesh.Queue(execution, route)
		ended := q.Counters[wire.CountAcknowledged] + uint64(q.Dead)
		return q.Ready+q.InFlight+q.Delayed+q.InHandover == 0 && q.Dead == dead && ended == q.Counters[wire.CountPublished]
	})
}
