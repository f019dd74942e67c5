package staging

import (
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

var errRemoteChain = protocol.Errorf(protocol.CodeUnsupported, "a remote broker does not support chained publishes; the message was not stored: wait for each receipt instead")

// checkChain returns errRemoteChain unless only the ledger decides the result of a chained publish. The ledger refuses a publish
// before the next one is staged, and commits in order. A remote broker can refuse a message after it has stored a later one.
func checkChain(p *Publication, set *stores.Set, to []*queue.Queue) error {
	if !p.Stamp.IsChained {
		return nil
	}
	repeat := broker.Publish{Queue: p.Route.Queue, Topic: p.Route.Topic, Dedup: p.Dedup, Slot: p.Slot} // its original may precede a migration
	if slices.ContainsFunc(to, (*queue.Queue).IsRemote) || set.DedupStore(repeat, set.Builtin) != set.Builtin {
		return errRemoteChain
	}
	return nil
}
