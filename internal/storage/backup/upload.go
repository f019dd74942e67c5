package backup

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/nats-io/nats-server/v2/server/archive"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
)

const (
	// uploadBlockSize is the number of bytes per request, before compression. NATS may sync each
	// message, and abandons a restore if it takes 5 s to store one block.
	uploadBlockSize = 16 << 10
	uploadTimeout   = time.Minute // bounds one request

	subscriptionTimeout  = 5 * time.Second // NATS abandons a restore that receives no chunk for this long
	subscriptionInterval = 10 * time.Millisecond
)

// upload creates a stream through the restore API of JetStream. Unlike publishing, that preserves
// timestamps, and the sequences to which ledgers and KV revisions refer.
type upload struct {
	last       uint64
	send       sendFunc
	compressor *s2.Writer
	archive    *archive.Writer
	// abort ends an incomplete upload and waits for NATS to confirm that, even if the upload's context has
	// ended. Otherwise NATS may still be creating or writing the stream when the restore is repeated.
	abort func()
}

// sendFunc sends one chunk of a snapshot. An empty chunk ends it.
type sendFunc func(chunk []byte) error

func (send sendFunc) Write(chunk []byte) (int, error) {
	if len(chunk) == 0 {
		return 0, nil
	}
	return len(chunk), send(chunk)
}

// awaitingSubscription returns a sendFunc that resends a chunk which had no responders. In a cluster,
// the reply that names the subject for the chunks can arrive before the server's subscription to that
// subject has reached the other servers, because the two travel over different routes.
func (send sendFunc) awaitingSubscription(ctx context.Context) sendFunc {
	deadline := time.Now().Add(subscriptionTimeout)
	return func(chunk []byte) error {
		for {
			err := send(chunk)
			if !errors.Is(err, nats.ErrNoResponders) || time.Now().After(deadline) || !mesh.Sleep(ctx, subscriptionInterval) {
				return err
			}
		}
	}
}

// startUpload starts restoring a stream that holds the sequences from first to last. After ctx has
// ended, the upload can only be aborted.
func startUpload(ctx context.Context, nc *nats.Conn, config jetstream.StreamConfig, first, last uint64) (*upload, error) {
	state := map[string]uint64{"first_seq": first, "last_seq": last}
	body, errBody := json.Marshal(map[string]any{"config": config, "state": state})
	stateEntry, errState := json.Marshal(state)
	if err := errors.Join(errBody, errState); err != nil {
		return nil, err
	}
	subject, err := restoreRequest(ctx, nc, "$JS.API.STREAM.RESTORE."+config.Name, body)
	if err != nil {
		return nil, err
	}
	send := sendFunc(func(chunk []byte) error {
		_, err := restoreRequest(ctx, nc, subject, chunk)
		return err
	})
	u := &upload{last: last, send: send.awaitingSubscription(ctx)}
	u.abort = func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), subscriptionTimeout)
		defer cancel()
		_, _ = restoreRequest(ctx, nc, subject, nil) // NATS reports the truncated snapshot as an error
	}
	// Without concurrency, the compressor has no goroutines and need not be closed after a failure.
	u.compressor = s2.NewWriter(u.send, s2.WriterConcurrency(1), s2.WriterBlockSize(uploadBlockSize))
	u.archive = archive.NewWriter(u.compressor)
	err = u.writeEntry(&archive.Header{Name: "state.json"}, nil, stateEntry)
	return u, err
}

// restoreRequest sends a request of the restore API. It returns the subject for the snapshot's chunks,
// which only the first reply has.
func restoreRequest(ctx context.Context, nc *nats.Conn, subject string, body []byte) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, uploadTimeout)
	defer cancel()
	m, err := nc.RequestWithContext(ctx, subject, body)
	if err != nil || len(m.Data) == 0 {
		return "", err
	}
	var reply struct {
		Subject string `json:"deliver_subject"`
	}
	err = jswait.DecodeReply(m.Data, &reply)
	return reply.Subject, err
}

// add uploads the messages of a batch, up to the stream's last sequence.
func (u *upload) add(batch []jslog.Message) error {
	for i := 0; i < len(batch) && batch[i].Seq <= u.last; i++ {
		m := &batch[i]
		if err := u.writeEntry(&archive.Header{Name: m.Subject, Sequence: m.Seq, Timestamp: m.Time.UnixNano()}, m.Header, m.Data); err != nil {
			return err
		}
	}
	return nil
}

func (u *upload) writeEntry(h *archive.Header, header, data []byte) error {
	h.HeaderSize, h.PayloadSize = int64(len(header)), int64(len(data))
	err := u.archive.WriteHeader(h)
	for _, part := range [][]byte{header, data} {
		if err == nil && len(part) > 0 {
			_, err = u.archive.Write(part)
		}
	}
	return err
}

// finish returns once one server has stored the whole stream.
func (u *upload) finish() error {
	end := func() error { return u.writeEntry(&archive.Header{}, nil, nil) }
	for _, step := range []func() error{end, u.archive.Close, u.compressor.Close} {
		if err := step(); err != nil {
			return err
		}
	}
	return u.send(nil)
}
