package ledger

import (
	"context"
	"crypto/rand"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/storage/jslog"
)

// RenewSecret replaces the Secret of a closed ledger whose log was restored to an earlier state. Such a
// ledger assigns the same keys again, to other messages. With the old secret, a worker that outlived
// the restore would take the new deliveries for ones that it has already handled. The dlq service
// also detects restored tasks by the new secret.
//
// RenewSecret does nothing if the log is empty or its newest frame is unreadable, which Open reports.
func RenewSecret(ctx context.Context, conn *nats.Conn, stream, name string) error {
	log := jslog.New(conn, stream, name, nil)
	newest, err := log.Newest(ctx)
	if err != nil || newest.Seq == 0 {
		return err
	}
	if _, _, err := decodeFrame(newest.Data); err != nil {
		return nil //nolint:nilerr // see above
	}
	h, expected := (&recovery{ledger: name, now: time.Now}).header(newest)
	h.count = 2
	frame := appendRecord(appendFrameHeader(nil, &h), &record{kind: kindEpoch, name: "restore"})
	_, err = log.Append(ctx, expected, sealFrame(appendRecord(frame, newSecretRecord())))
	return err
}

func newSecretRecord() *record {
	var s Secret
	_, _ = rand.Read(s[:]) // never fails
	return &record{kind: kindSecret, value: s[:]}
}
