package backup

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Manifest describes a backup. It is the last entry of the file.
type Manifest struct {
	Format  int    `json:"format"`
	Version string `json:"version"` // of the registry that served the backup
	// Began is when the backup began. It contains the state of the mesh at some point after that.
	Began time.Time `json:"began"`
	// Secured reports whether the mesh required authentication.
	Secured bool `json:"secured"`
	// MaxPayload is the max_payload of the mesh's NATS server, in bytes.
	MaxPayload int64 `json:"max_payload"`
	// Mesh holds the mesh's id, format level and shard counts.
	Mesh    *layout.Record `json:"mesh"`
	Streams []Stream       `json:"streams"`
}

// Stream describes the backup of one JetStream stream.
type Stream struct {
	Name string `json:"name"`
	// Last is the last sequence to restore, or 0 if there is none. The file can hold later commits of
	// a ledger stream, which depend on commits that it does not hold.
	Last uint64 `json:"last"`
	// Bytes is the stream's approximate size.
	Bytes int64 `json:"bytes"`
	// MaxAge is the stream's max_age. Only the audit log has one; see layout.AuditMaxAge.
	MaxAge time.Duration `json:"max_age_ns,omitempty"`
}

// plan is the reply on wire.SubjectBackupBegin. The client completes the manifest.
type plan struct {
	Manifest Manifest       `json:"manifest"`
	Ranges   []ledger.Range `json:"ranges"` // of the ledger streams
}

// readRequest is the request on wire.SubjectBackupRead. The reply is a batch; see appendMessage.
// For a stream without ledgers, a message with sequence 0 marks the end.
type readRequest struct {
	Stream string `json:"stream"`
	From   uint64 `json:"from"`
}

const (
	serveTimeout  = 10 * time.Second // bounds the handling of one request
	batchBytes    = 1 << 20          // a batch is larger only if it consists of one message
	batchMessages = 256              // limits a batch whose messages are requested one by one
)

// source serves backups. It keeps no state, so any registry can serve each request.
type source struct {
	js      jetstream.JetStream
	version string
}

// Serve adds the backup endpoints to a service. version is recorded in each backup.
func Serve(service *mesh.Service, version string) error {
	js, err := jetstream.New(service.Conn())
	if err != nil {
		return err
	}
	s := source{js, version}
	return errors.Join(
		mesh.Endpoint(service, "backup-begin", wire.SubjectBackupBegin, holdingCompaction(js, s.begin)),
		mesh.Endpoint(service, "backup-read", wire.SubjectBackupRead, holdingCompaction(js, s.read)),
	)
}

// holdingCompaction returns a handler that suspends compaction and then calls h. It converts errors
// without a code to UNAVAILABLE.
func holdingCompaction[Q, R any](js jetstream.JetStream, h func(context.Context, Q) (R, error)) func(context.Context, Q) (R, error) {
	return func(ctx context.Context, q Q) (reply R, err error) {
		ctx, cancel := context.WithTimeout(ctx, serveTimeout)
		defer cancel()
		if err = ledger.HoldCompaction(js.Conn()); err == nil {
			reply, err = h(ctx, q)
		}
		if err != nil && protocol.CodeOf(err) == "" {
			err = protocol.Errorf(protocol.CodeUnavailable, "failed to read the mesh's data: %v (check that JetStream is available)", err)
		}
		return reply, err
	}
}

// isCopied reports whether a backup contains the messages of a store. Leases are recreated, and the
// mesh record is part of the manifest.
func isCopied(s *layout.Store) bool { return s.Kind != layout.KindLeases && s.Kind != layout.KindMesh }

func (s source) begin(ctx context.Context, _ wire.BackupRequest) (plan, error) {
	nc := s.js.Conn()
	p := plan{Manifest: Manifest{Format: formatVersion, Version: s.version, Began: meshtime.Now(), Secured: natsauth.HasLogin(nc), MaxPayload: nc.MaxPayload()}}
	record, err := layout.Read(ctx, nc)
	if err != nil {
		return p, err
	}
	if record.Replicas > 1 {
		// Stream leaders that are cut off from the majority keep replying for a few seconds, with old
		// data. A write succeeds only on the majority's side.
		if _, err := s.js.Publish(ctx, "$KV."+shardmap.LeaseBucket+".backup", []byte("{}")); err != nil {
			return p, err
		}
	}
	p.Manifest.Mesh = record
	var ledgers []string
	for _, store := range record.Stores() {
		if !isCopied(&store) {
			continue
		}
		if store.Kind == layout.KindLedger {
			ledgers = append(ledgers, store.Name)
		}
		info, err := jswait.LeaderInfo(ctx, nc, store.Name)
		if err != nil {
			return p, err
		}
		p.Manifest.Streams = append(p.Manifest.Streams, Stream{Name: store.Name, Bytes: int64(info.State.Bytes), MaxAge: info.Config.MaxAge})
	}
	if p.Ranges, err = ledger.ReadRanges(ctx, nc, ledgers); err != nil {
		return p, err
	}
	if record, err = layout.Read(ctx, nc); err == nil && record.Services[routerService] != p.Manifest.Mesh.Services[routerService] {
		err = errors.New("the mesh has created a stream meanwhile") // the ranges may refer to its history
	}
	return p, err
}

func (s source) read(ctx context.Context, q readRequest) (mesh.Bytes, error) {
	record, err := layout.Read(ctx, s.js.Conn())
	if err != nil {
		return nil, err
	}
	stores := record.Stores()
	i := slices.IndexFunc(stores, func(s layout.Store) bool { return s.Name == q.Stream && isCopied(&s) })
	if i < 0 {
		return nil, protocol.Errorf(protocol.CodeNotFound, "stream %.64q is not part of this mesh's backups", q.Stream)
	}
	limit := min(batchBytes, int(s.js.Conn().MaxPayload()))
	var messages []jslog.Message
	if stores[i].Kind == layout.KindLedger {
		messages, err = jslog.ReadFrames(ctx, s.js.Conn(), q.Stream, max(q.From, 1), limit)
	} else {
		messages, err = s.readFromLeader(ctx, q, limit)
	}
	var batch []byte
	for i := range messages {
		longer := appendMessage(batch, &messages[i])
		if i > 0 && len(longer) > limit {
			break
		}
		batch = longer
	}
	return batch, err
}

// readFromLeader reads messages up to about limit bytes, or up to and including the end marker. A
// replica could report the end too early.
func (s source) readFromLeader(ctx context.Context, q readRequest, limit int) (messages []jslog.Message, err error) {
	for from := max(q.From, 1); limit > 0 && len(messages) < batchMessages; {
		m, err := jslog.ReadNext(ctx, s.js.Conn(), q.Stream, from)
		if messages = append(messages, m); err != nil || m.Seq == 0 {
			return messages, err
		}
		from, limit = m.Seq+1, limit-len(m.Data)
	}
	return messages, nil
}
