package lease

import (
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/subjectguard"
)

const (
	// subjectChecked is answered by every instance, of any service, that has passed checkConsistency.
	subjectChecked = wire.SubjectLeases + "checked"
	// checkedTimeout limits the wait for a reply before the check runs anyway, and recheckTimeout the wait
	// before a failed check refuses the start. If nothing subscribes, NATS ends both waits at once.
	checkedTimeout = time.Second
	recheckTimeout = time.Minute
)

// checkConsistency returns a *ledger.CorruptionError if the mesh's ledgers disagree about the messages
// transferred between them, as they do after a restore of independent stream snapshots. It must
// precede the opening of any ledger, whose new transfers would hide the disagreement.
//
// The check reads all ledger streams, so only the first instance of a stopped mesh runs it. The
// returned subscription lets later instances skip it.
func checkConsistency(ctx context.Context, o Options) (*nats.Subscription, error) {
	isChecked := func(timeout time.Duration) bool {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		_, err := o.Conn.RequestWithContext(ctx, subjectChecked, nil)
		return err == nil
	}
	if o.AcceptLoss || !isChecked(checkedTimeout) {
		// A running instance may only have been slow to reply. One that has started in the meantime may
		// use streams that were not compared.
		if err := compareLedgers(ctx, o); err != nil && (o.AcceptLoss || !isChecked(recheckTimeout)) {
			return nil, err
		}
	}
	return o.Conn.Subscribe(subjectChecked, subjectguard.Requests(o.Logger, func(m *nats.Msg) {
		_ = m.Respond(nil) // without a reply, the requester runs the check itself
	}))
}

func compareLedgers(ctx context.Context, o Options) error {
	js, err := jetstream.New(o.Conn)
	if err != nil {
		return err
	}
	var existing []string
	record, err := jswait.Ensure(ctx, o.Logger, func(ctx context.Context) (r *layout.Record, err error) {
		if r, err = layout.Read(ctx, o.Conn); err == nil {
			existing, err = r.ExistingStreams(ctx, js)
		}
		return r, err
	})
	if err != nil {
		return err
	}
	check := ledger.HandoverCheck{Conn: o.Conn, Streams: map[string]string{}, AcceptLoss: o.AcceptLoss, Logger: o.Logger}
	for _, store := range record.Stores() {
		for _, shard := range store.Shards {
			if slices.Contains(existing, store.Name) {
				check.Streams[shard] = store.Name
			} else if slices.Contains(record.Created, store.Name) && !o.AcceptLoss {
				return nil // the stream is lost, which its own service reports
			}
		}
	}
	return check.Run(ctx)
}
