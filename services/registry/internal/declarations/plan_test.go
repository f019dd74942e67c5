package declarations

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

type options = protocol.QueueOptions

func TestParse_RefusesInvalidConcurrency(t *testing.T) {
	for _, n := range []int{-1, protocol.MaxConcurrency + 1} {
		_, err := New(nil, nil).Parse(&clientwire.Application{Name: "shop", Concurrency: n}, "w", &wire.User{})
		registrytest.WantError(t, err, protocol.CodeInvalidArgs, "concurrency")
	}
}

func TestApplicableWithBacklog_KeepsOrderOfStoredMessages(t *testing.T) {
	fifo := options{Type: protocol.TypeFIFO, GroupField: "a", OnDeadLetter: protocol.DeadLetterBlock}
	for name, c := range map[string]struct {
		key                   string
		applied, wanted, want options
	}{
		"FIFO on":        {"a.q", options{}, fifo, options{}},
		"FIFO off":       {"*/a.s", fifo, options{}, fifo},
		"serial":         {"a.q", fifo, options{Type: protocol.TypeFIFO, Serial: protocol.Some(true)}, options{Type: protocol.TypeFIFO, GroupField: "a"}},
		"fairness":       {"a.q", options{GroupField: "a"}, options{GroupField: "b"}, options{GroupField: "b"}},
		"job priority":   {"a.q", options{}, options{MaxPriority: 2, MaxRetries: 5}, options{MaxRetries: 5}},
		"stage priority": {"*/a.s", options{}, options{MaxPriority: 2}, options{MaxPriority: 2}},
	} {
		registrytest.Equal(t, name, applicableWithBacklog(c.key, wire.Declaration{Worker: "w", Applied: c.applied}, c.wanted, func(o options) options { return o }), c.want)
	}
}
