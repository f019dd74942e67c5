package reconcile

import (
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// DeleteRemoteQueue deletes a queue and its messages from all remote brokers.
func (as *Accounts) DeleteRemoteQueue(name string) {
	remote := as.Stores.IsOnRemote(name)
	for _, r := range as.Stores.Remotes {
		r.Store.DeleteQueue(name)
	}
	if remote {
		as.close(name, "queue purged or deleted")
	}
}

// CleanUpRemoteQueue starts a background check on each broker that has the queue, which deletes it there if it is empty.
func (as *Accounts) CleanUpRemoteQueue(name string) {
	for _, r := range as.Stores.Remotes {
		if r.Store.HasQueue(name) && !r.CheckingEmpty[name] {
			r.CheckingEmpty[name] = true
			as.removeIfEmpty(r, name)
		}
	}
}

func (as *Accounts) removeIfEmpty(r *stores.Remote, name string) {
	as.Stores.QueryDepth(r, name, func(depth driver.Depth, err error) {
		delete(r.CheckingEmpty, name)
		if q := as.Queues.Lookup(name); q != nil && q.Staged() > 0 {
			return // no count includes a publish that the broker has not confirmed yet
		}
		if err != nil || depth.Ready+depth.Delayed+depth.Dead != 0 || r.Store.LiveCount(name)+r.Store.InTransit(name) != 0 {
			return
		}
		if expected := as.Expect(name); expected.Messages == 0 && expected.Unreliable == "" {
			r.Store.DeleteQueue(name)
			if !as.Stores.IsOnRemote(name) {
				as.close(name, "empty queue deleted")
			}
		}
	})
}
