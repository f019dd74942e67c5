package auditlog

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// StreamName is the JetStream stream that stores the audit log.
const StreamName = layout.AuditStream

// ExpiryInterval is the time between two calls of Log.Expire.
const ExpiryInterval = time.Minute

const (
	// expiryBatch limits the entries that one call of Expire reads, so that it finishes in time.
	expiryBatch  = 5000
	minRetention = time.Hour
	defaultPage  = 50
	listTimeout  = 10 * time.Second
)

// Log reads the audit log and deletes its old entries. It is safe for concurrent use.
type Log struct{ js jetstream.JetStream }

// CheckRetention returns INVALID_ARGS unless retention is 0 or at least one hour.
func CheckRetention(retention time.Duration) error {
	if retention != 0 && retention < minRetention {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid audit log retention %s: must be at least %s", retention, minRetention)
	}
	return nil
}

// Open opens the log's stream. Retention is the age at which entries are deleted; 0 keeps the
// stream's current setting, which is initially 90 days. Open waits for JetStream and fails like
// layout.Open. log may be nil.
func Open(ctx context.Context, js jetstream.JetStream, retention time.Duration, log *slog.Logger) (*Log, error) {
	if _, err := layout.Open(ctx, js, layout.Options{Logger: log}); err != nil {
		return nil, err
	}
	return jswait.Ensure(ctx, log, func(ctx context.Context) (*Log, error) {
		l := &Log{js: js}
		if _, err := l.storeRetention(ctx, retention); err != nil {
			return nil, fmt.Errorf("failed to open the audit log: %w", err)
		}
		return l, nil
	})
}

// storeRetention sets the stream's max_age for a retention, or for the stored one if it is 0, and returns that retention.
func (l *Log) storeRetention(ctx context.Context, retention time.Duration) (time.Duration, error) {
	info, err := jswait.LeaderInfo(ctx, l.js.Conn(), StreamName)
	if err != nil {
		return 0, err
	}
	retention = cmp.Or(retention, layout.AuditRetention(info.Config.MaxAge))
	if maxAge := layout.AuditMaxAge(retention); maxAge != info.Config.MaxAge {
		info.Config.MaxAge = maxAge
		_, err = l.js.UpdateStream(ctx, info.Config)
	}
	return retention, err
}

// Expire deletes the entries that are older than the retention by the mesh time. It stops at the first newer entry.
// Call it every ExpiryInterval. Several processes may do so.
func (l *Log) Expire(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, ExpiryInterval)
	defer cancel()
	retention, err := l.storeRetention(ctx, 0)
	if err != nil || retention == 0 {
		return err
	}
	stream, err := l.js.Stream(ctx, StreamName)
	if err != nil {
		return err
	}
	var expired uint64 // the sequence of the last expired entry
	for range expiryBatch {
		m, err := stream.GetMsg(ctx, expired+1, jetstream.WithGetMsgSubject(subjectPrefix+"*"))
		if err != nil && !errors.Is(err, jetstream.ErrMsgNotFound) {
			return err
		}
		if err != nil || meshtime.Since(decodeEntry(m.Data, m.Sequence, m.Time).At) < retention {
			break
		}
		expired = m.Sequence
	}
	if expired == 0 {
		return nil
	}
	return stream.Purge(ctx, jetstream.WithPurgeSequence(expired+1))
}

// List returns one page of entries, newest first. It returns INVALID_ARGS or INVALID_NAME for an
// invalid filter or limit, and UNAVAILABLE if JetStream does not respond.
func (l *Log) List(ctx context.Context, q wire.AuditLogRequest) (wire.AuditLogPage, error) {
	page := wire.AuditLogPage{Entries: []wire.AuditLogEntry{}}
	if err := validate(&q); err != nil {
		return page, err
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	// JetStream reads only forward, so the page is what remains after the oldest matches are dropped.
	err := l.scan(ctx, &q, func(e *wire.AuditLogEntry) {
		if !hasAction(e.Action, q.Action) {
			return
		}
		if page.Entries = append(page.Entries, *e); len(page.Entries) > cmp.Or(q.Limit, defaultPage) {
			page.Entries = page.Entries[1:]
			page.Next = page.Entries[0].Sequence
		}
	})
	if err != nil {
		return wire.AuditLogPage{}, protocol.Errorf(protocol.CodeUnavailable, "failed to read the audit log (%v): check that JetStream is available, and try again", err)
	}
	slices.Reverse(page.Entries)
	return page, nil
}

func validate(q *wire.AuditLogRequest) error {
	if q.Limit < 0 || q.Limit > wire.MaxAuditLogPage {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid limit %d: must be from 1 to %d, or omitted for %d", q.Limit, wire.MaxAuditLogPage, defaultPage)
	}
	if all := actions(); !slices.ContainsFunc(all, func(action string) bool { return hasAction(action, q.Action) }) {
		return protocol.Errorf(protocol.CodeInvalidArgs, "unknown action %.64q: use one of %s, or the part before the dot", q.Action, strings.Join(all, ", "))
	}
	if q.User == "" || q.User == protocol.LocalUser {
		return nil
	}
	return access.ValidateName(q.User)
}

// actions returns the names of all recorded actions, sorted.
func actions() []string {
	var all []string
	for _, rule := range access.Rules() {
		if rule.Action != "" {
			all = append(all, rule.Action)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// hasAction reports whether filter is empty, is action, or is the part of action before the dot.
func hasAction(action, filter string) bool {
	return filter == "" || action == filter || strings.HasPrefix(action, filter+".")
}

// scan calls visit for each entry that matches q.User, q.Since and q.Before, oldest first.
func (l *Log) scan(ctx context.Context, q *wire.AuditLogRequest, visit func(*wire.AuditLogEntry)) error {
	config := jetstream.ConsumerConfig{
		FilterSubject: subjectPrefix + cmp.Or(q.User, "*"), AckPolicy: jetstream.AckNonePolicy,
		MemoryStorage: true, Replicas: 1, InactiveThreshold: listTimeout,
	}
	consumer, err := l.js.CreateConsumer(ctx, StreamName, config)
	if err != nil {
		return err
	}
	defer l.js.DeleteConsumer(ctx, StreamName, consumer.CachedInfo().Name) //nolint:errcheck // NATS also deletes an inactive consumer
	if consumer.CachedInfo().NumPending == 0 {
		return nil
	}
	messages, err := consumer.Messages()
	if err != nil {
		return err
	}
	defer messages.Stop()
	for seen := map[string]bool{}; ; {
		m, err := messages.Next(jetstream.NextContext(ctx))
		if err != nil {
			return err
		}
		meta, err := m.Metadata()
		if err != nil || q.Before != 0 && meta.Sequence.Stream >= q.Before {
			return err
		}
		// NATS would use the system time of the stream's leader, both for q.Since and to discard a repeated copy.
		e, id := decodeEntry(m.Data(), meta.Sequence.Stream, meta.Timestamp), m.Headers().Get(jetstream.MsgIDHeader)
		if !e.At.Before(q.Since) && !seen[id] {
			visit(&e)
		}
		seen[id] = id != ""
		if meta.NumPending == 0 {
			return nil
		}
	}
}

// decodeEntry returns the entry in a stored message. A message that is not valid JSON yields an entry that says so,
// because an error would hide all other entries.
func decodeEntry(data []byte, sequence uint64, storedAt time.Time) (e wire.AuditLogEntry) {
	if json.Unmarshal(data, &e) != nil {
		e = wire.AuditLogEntry{Result: string(protocol.CodeInternal), Detail: "the stored entry is not valid JSON"}
	}
	e.Sequence, e.At = sequence, cmp.Or(e.At, storedAt.UTC()) // an invalid entry has no time
	return e
}
