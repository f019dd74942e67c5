package staging

import (
	"cmp"
	"fmt"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// chargesSubscriber reports whether q's copy of a new topic message counts toward queue.Absence.Account. Otherwise a
// forgotten subscriber would fill the shares of its publishers, and so stop their other queues.
func (ad *Admission) chargesSubscriber(q *queue.Queue) bool {
	return ad.Limits.PerUser && q.IsAwaitingSubscriber()
}

// checkSubscriberShares returns QUOTA_EXCEEDED if the share of one of the offline subscribers has no room for its copy of
// p. stored is the backlog of p's topic.
func (ad *Admission) checkSubscriberShares(p *Publication, offline []*queue.Queue, stored wire.Usage) error {
	for _, q := range offline {
		share := ad.ShareOf(q.Absence().Account, ledger.EstimateUsage(1, p.Size))
		if err := ad.Usage.Admit(p.Route.Topic, stored, wire.Usage{}, share); err != nil {
			return err
		}
	}
	return nil
}

// namingOffline adds to a QUOTA_EXCEEDED error the offline subscriber among queues that has the largest backlog in the
// ledger, or else has been offline for the longest time. It returns any other error unchanged.
func namingOffline(err error, queues []*queue.Queue) error {
	var largest *queue.Queue
	for _, q := range queues {
		if q.IsAwaitingSubscriber() && (largest == nil || cmp.Or(
			cmp.Compare(q.StoredUsage().Storage, largest.StoredUsage().Storage), largest.Absence().Since.Compare(q.Absence().Since)) > 0) {
			largest = q
		}
	}
	if largest == nil || protocol.CodeOf(err) != protocol.CodeQuotaExceeded {
		return err
	}
	refusal, since := *protocol.AsError(err), largest.Absence().Since.Format(time.RFC3339)
	if len(largest.Consumers) > 0 {
		refusal.Message += fmt.Sprintf("; a member of the group %s has been offline since %s: start it, or drop its messages with `waybill observer expire %[1]s`", largest.Name, since)
	} else {
		refusal.Message += fmt.Sprintf("; the subscriber %s has been offline since %s: start it, or remove it with `waybill observer rm %[1]s`", largest.Name, since)
	}
	return &refusal
}
