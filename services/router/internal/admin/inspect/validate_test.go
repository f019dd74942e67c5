package inspect

import (
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

// validate returns the warnings about sub, one per line, and the code of the refusal.
func validate(f *shardtest.Fixture, sub wire.Subscription) (warnings string, code protocol.Code) {
	reply, err := newInspector(f).Validate(wire.ValidateRequest{Subscriptions: []wire.Subscription{sub}})
	return strings.Join(reply.Warnings, "\n"), protocol.CodeOf(err)
}

func TestValidate_ReportsObserverBackoffThatBrokerCannotApply(t *testing.T) {
	for name, c := range map[string]struct {
		delay  driver.Delay
		tuning protocol.QueueOptions
		warns  bool
		code   protocol.Code
	}{
		"unset":         {delay: driver.DelayFixed},
		"linear":        {delay: driver.DelayFixed, tuning: protocol.QueueOptions{BackoffType: protocol.BackoffLinear}},
		"cap":           {delay: driver.DelayNone, tuning: protocol.QueueOptions{BackoffMaxMs: 5000}, code: protocol.CodeUnsupported},
		"jitter":        {delay: driver.DelayNone, tuning: protocol.QueueOptions{BackoffJitter: protocol.JitterFull}, code: protocol.CodeUnsupported},
		"without delay": {delay: driver.DelayNone, tuning: protocol.QueueOptions{BackoffType: protocol.BackoffFixed}, warns: true},
		"in the mesh":   {delay: driver.DelayMesh, tuning: protocol.QueueOptions{BackoffType: protocol.BackoffLinear}},
	} {
		f, b := shardtest.New(t), shardtest.NewBroker("remote")
		b.Config.Capabilities.Delay = c.delay
		f.UseBroker(b)
		warnings, code := validate(f, wire.Subscription{Queue: "orders::observer:a", QueueOptions: c.tuning})
		shardtest.Equal(t, name+": warning", strings.Contains(warnings, "backoff_type"), c.warns)
		shardtest.Equal(t, name+": code", code, c.code)
	}
}

func TestCheckNames_CoversOnlyQueuesThatMove(t *testing.T) {
	for name, c := range map[string]struct {
		queue      string
		topicsOnly bool
		want       protocol.Code
	}{
		"observer":            {queue: "news::observer:a", want: protocol.CodeInvalidName},
		"listener":            {queue: "news::listen:a"},
		"listener on pub/sub": {queue: "news::listen:a", topicsOnly: true, want: protocol.CodeInvalidName},
	} {
		f, b := shardtest.New(t), shardtest.NewBroker("remote")
		b.Config.Capabilities.TopicsOnly, b.NameErr = c.topicsOnly, protocol.Errorf(protocol.CodeInvalidName, "refused")
		f.Subscribe("w", wire.Subscription{Queue: c.queue})
		shardtest.Equal(t, name, protocol.CodeOf(newInspector(f).CheckNames(f.Placement("remote", b))), c.want)
	}
}

func TestValidate_BackoffOptionsReplaceFixedDelay(t *testing.T) {
	type options = protocol.QueueOptions
	const brokerMs = 7000
	for _, name := range []string{"/queue/e/r", "/queue/*/r", "orders::observer:a", "/jobs/mail"} {
		explicitDefault := options{BackoffMs: protocol.DefaultBackoffMs}
		if name == "/jobs/mail" {
			explicitDefault = options{BackoffMs: brokerMs, BackoffType: protocol.BackoffFixed}
		}
		for set, want := range map[options]options{
			{}:                                     {BackoffMs: brokerMs, BackoffType: protocol.BackoffFixed},
			{BackoffMs: 500}:                       {BackoffMs: 500},
			{BackoffMs: protocol.DefaultBackoffMs}: explicitDefault,
			{BackoffType: protocol.BackoffLinear}:  {BackoffMs: brokerMs, BackoffType: protocol.BackoffLinear},
			{BackoffMaxMs: 60_000}:                 {BackoffMs: brokerMs, BackoffMaxMs: 60_000},
			{BackoffJitter: protocol.JitterFull}:   {BackoffMs: brokerMs, BackoffJitter: protocol.JitterFull},
		} {
			f, b := shardtest.New(t), shardtest.NewBroker("remote")
			b.Config.Capabilities.Delay, b.Config.Defaults.RetryDelay = driver.DelayFixed, brokerMs*time.Millisecond
			f.UseBroker(b)
			sub, what := wire.Subscription{Queue: name, QueueOptions: set}, name+" with "+set.Describe()
			warnings, code := validate(f, sub)
			shardtest.Equal(t, what+": warnings and code", warnings+string(code), "")
			e := newInspector(f).effectivePolicy(&sub)
			shardtest.Equal(t, what, options{BackoffMs: e.BackoffMs, BackoffType: e.BackoffType, BackoffMaxMs: e.BackoffMaxMs, BackoffJitter: e.BackoffJitter}, want)
		}
	}
}

func TestValidate_WarnsOfExistingQueuesInAllExecutions(t *testing.T) {
	for name, c := range map[string]struct {
		route   string
		kind    protocol.QueueType
		mutable bool
		backlog uint64
		want    int
	}{
		"immutable queues": {route: "r", want: 1},
		"other route":      {route: "other"},
		"FIFO":             {route: "r", kind: protocol.TypeFIFO},
		"short backlog":    {route: "r", mutable: true, backlog: queue.RemotePrefetch},
		"long backlog":     {route: "r", mutable: true, backlog: queue.RemotePrefetch + 1, want: 1},
	} {
		f, b := shardtest.New(t), shardtest.NewBroker("remote")
		b.Config.ImmutableQueues = !c.mutable
		f.UseBroker(b)
		b.Store.Declared["/queue/a/r"], b.Store.Declared["/queue/b/r"] = true, true
		f.Ledger.Count("/queue/a/r", ledger.Published, c.backlog)
		warnings, code := validate(f, wire.Subscription{Queue: "/queue/*/" + c.route, Type: c.kind, MaxPriority: 5})
		shardtest.Equal(t, name+": warnings", strings.Count(warnings, "applies only among"), c.want)
		shardtest.Equal(t, name+": code", code, "")
	}
}
