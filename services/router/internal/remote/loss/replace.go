package loss

import (
	"slices"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// maxSilence is how long a queue may fail to report its depth, on a broker that is otherwise available, before it is replaced.
const maxSilence = int64(time.Minute)

// silence is a period in which a queue has neither reported its depth nor delivered a message.
type silence struct {
	since    int64
	arrivals int64 // see activity
}

// replaceIfSilent deletes a queue that a crash has left without a leader, so that its messages can be written again. A
// queue that is only slow looks the same, so it must hold nothing of which the mesh lacks a copy. err is the result of a sample.
func (d *Detector) replaceIfSilent(w *watch, err error) {
	isUnaffected := func(r *stores.Remote) bool {
		health := r.Health()
		return r.Store.HasQueue(w.name) && (!r.Info().LosesQueueLeaders || r.IsShared || health.QueryErr != nil || health.PublishErr != nil)
	}
	if protocol.CodeOf(err) != protocol.CodeUnavailable || slices.ContainsFunc(d.Stores.Remotes, isUnaffected) {
		w.silence = nil
		return
	}
	if arrivals := d.activityOf(w.name).arrivals; w.silence == nil || w.silence.arrivals != arrivals {
		w.silence = &silence{d.Clock.Now, arrivals}
	}
	items := d.Items.Counts(w.name)
	isCovered := items.Pending <= d.Outbox.Kept.Len(w.name) && items.Lost == 0 && d.Executions.MayTrim(w.name)
	if d.Clock.Now < w.silence.since+maxSilence || !isCovered || d.Stores.LiveCount(w.name) > 0 || d.Accounts.IsChanging(w.name) {
		return
	}
	w.silence = nil
	d.Queues.Log.Warn("a queue of an execution does not respond; replacing it and writing its messages again", "queue", w.name, "error", err)
	d.Trimmer.Replace(w.name, items.Failed+items.Skipped > 0)
}
