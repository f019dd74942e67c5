//go:build integration

package polyglot_test

import (
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestBackoff_AppliesToEveryQueueKind(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	nc, err := nats.Connect(m.URL)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	forEachLanguage(t, func(t *testing.T, l *language) {
		m := m.For(t)
		d := l.start(t, m.URL, nil)
		options := object{"backoff_ms": 500, "backoff_type": "linear", "backoff_max_ms": 2000, "backoff_jitter": "equal", "queue_concurrency": 3, "delay_ms": 5, "serial": true}
		d.work(l.name, "jobs", options)
		d.must("define", object{"queue": l.name + "/defined", "options": options})
		d.must("define", object{"queue": l.name, "options": options})
		d.must("subscribe", object{"ref": "observer", "kind": "observe", "topic": l.name, "options": with(options, object{"consumer_group": "g"})})
		want := protocol.QueueOptions{
			BackoffType: protocol.BackoffLinear, BackoffMaxMs: 2000, BackoffJitter: protocol.JitterEqual,
			Type: protocol.TypeFIFO, Serial: protocol.Some(true), QueueConcurrency: 3, DelayMs: protocol.Some[int64](5),
		}
		for _, name := range []string{scope.ScopedName(l.name, "jobs"), scope.ScopedName(l.name, "defined"), scope.JobsQueue(l.name), l.name + "::@g"} {
			got, err := mesh.Query[protocol.QueueOptions](t.Context(), nc, wire.OpPolicy.Subject, wire.PolicyRequest{Queue: name})
			if err != nil || got.Merge(want) != got {
				t.Errorf("%s: got %+v, %v, want %+v", name, got, err, want)
			}
		}
		for _, invalid := range []object{{"backoff_jitter": "wild"}, {"backoff_max_ms": 499}} {
			d.mustFail(protocol.CodeInvalidArgs, "subscribe", object{"ref": "invalid", "kind": "work", "execution": l.name, "route": "r", "options": with(options, invalid)})
			d.mustFail(protocol.CodeInvalidArgs, "define", object{"queue": l.name, "options": with(options, invalid)})
		}
	})
}
