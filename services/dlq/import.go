package dlq

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// importBatch holds the dead letters of an import request that precede the first refused one.
type importBatch struct {
	accepted []storedMessage
	refusal  *protocol.Error
	existing map[location]string // dead letters that the mesh already has
}

// refuse drops the dead letter at index i and all later ones.
func (b *importBatch) refuse(i int, err error) {
	b.accepted, b.refusal = b.accepted[:i], protocol.AsError(err)
}

func (b *importBatch) isNew(m *storedMessage) bool {
	_, exists := b.existing[location{m.ID, m.meta.Queue}]
	return !exists
}

// importDeadLetters stores exported dead letters. The DLQ shards store them even if their queue is on
// a remote broker, so that an import is checked for duplicates and committed in one step.
func (s *Service) importDeadLetters(ctx context.Context, q wire.DLQImportRequest) (reply wire.DLQImportReply, err error) {
	if err := shardhost.CheckActor(q.Actor); err != nil {
		return reply, err
	}
	if len(q.DeadLetters) > wire.MaxDLQImport {
		return reply, protocol.Errorf(protocol.CodeLimitExceeded, "the request has %d dead letters, and none was stored: send at most %d at a time", len(q.DeadLetters), wire.MaxDLQImport)
	}
	var b importBatch
	ids := make([]protocol.MessageID, 0, len(q.DeadLetters))
	for i := range q.DeadLetters {
		m, err := parseExported(&q.DeadLetters[i], q.Actor, meshtime.Now())
		if err != nil {
			b.refuse(i, err)
			break
		}
		b.accepted, ids = append(b.accepted, m), append(ids, m.ID)
	}
	if b.existing, err = s.locate(ctx, ids...); err != nil {
		return reply, err
	}
	s.admitImport(ctx, &b)
	byShard := map[string][][]byte{}
	for i := range b.accepted {
		if m := &b.accepted[i]; b.isNew(m) {
			shard := s.shardOf(m.meta.Queue)
			byShard[shard] = append(byShard[shard], shardhost.EncodeDeadLetter(m.Message, &m.meta))
		}
	}
	for shard, encoded := range byShard {
		done, err := shardhost.SendRequest(ctx, s.host, shard, storeRPC, shardhost.DLQStoreRequest{DeadLetters: encoded})
		if err != nil {
			return reply, err
		}
		reply.Imported += done.Stored
	}
	reply.Skipped, reply.Refusal = int64(len(b.accepted))-reply.Imported, b.refusal
	return reply, nil
}

// admitImport checks the new dead letters of b with the routers, one queue at a time. It adds those
// that a remote broker already holds to b.existing.
func (s *Service) admitImport(ctx context.Context, b *importBatch) {
	sizes := map[string]map[string]int64{}
	for i := range b.accepted {
		if m := &b.accepted[i]; b.isNew(m) {
			if sizes[m.meta.Queue] == nil {
				sizes[m.meta.Queue] = map[string]int64{}
			}
			sizes[m.meta.Queue][m.ID.String()] = int64(m.Size())
		}
	}
	var limits sizeLimits
	runs := map[string]int64{}
	for i := range b.accepted {
		m := &b.accepted[i]
		if queue := m.meta.Queue; b.isNew(m) && sizes[queue] != nil {
			admitted, err := s.admit(ctx, shardhost.DLQAdmitRequest{Queue: queue, Sizes: sizes[queue]})
			if err != nil {
				b.refuse(i, err)
				return
			}
			for _, id := range admitted.OnBroker {
				b.existing[location{id, queue}] = ""
			}
			limits, sizes[queue], runs[queue] = s.sizeLimits(admitted), nil, admitted.Run
		}
		m.meta.SetRun(runs[m.meta.Queue])
		if err := limits.check(m.Message); err != nil && b.isNew(m) {
			b.refuse(i, err)
			return
		}
	}
}

// meshHeaders lists the headers that an import removes, because only the mesh may set them. On a redrive, the router
// restores those of a join that still exists.
var meshHeaders = []string{
	clientwire.HeaderResults, clientwire.HeaderResultCount, clientwire.HeaderSkipped,
	protocol.HeaderCompletedExecution, protocol.HeaderExecutionOutcome,
}

// parseExported validates an exported dead letter and converts it to its stored form. Missing times
// default to now.
func parseExported(l *protocol.DeadLetter, actor string, now time.Time) (storedMessage, error) {
	id, err := uuid.Parse(l.MessageID)
	if err != nil || id == uuid.Nil {
		return storedMessage{}, protocol.Errorf(protocol.CodeInvalidArgs, "invalid message_id %.64q: must be a UUID", l.MessageID)
	}
	name, err := scope.Ledger{}.Parse(l.Queue)
	if err != nil || name.Kind == scope.KindTopic {
		return storedMessage{}, protocol.Errorf(protocol.CodeInvalidName,
			"invalid queue %.300q: must be a full name, such as /jobs/mail, /queue/run-1/parse or orders::observer:billing", l.Queue)
	}
	headers := exactHeaders(l)
	for _, header := range meshHeaders {
		delete(headers, header)
	}
	if err := cmp.Or(checkExportedFields(l), checkExportedHeaders(headers, name.Kind == scope.KindJobs)); err != nil {
		return storedMessage{}, err
	}
	nanos := func(t time.Time) int64 { return cmp.Or(t.UTC(), now).UnixNano() }
	m := storedMessage{
		&message.Message{ID: id, PublishedAt: nanos(l.PublishedAt), Priority: l.Priority, Group: l.Group, Headers: headers, Body: l.Payload, Edits: l.Edits},
		message.Meta{
			Queue: l.Queue, Generation: l.Generation, Attempt: l.Attempts, LastFailure: nanos(l.LastFailure),
			Reason: cmp.Or(l.Reason, protocol.ReasonRejected), Source: l.Source,
		},
	}
	joined := *l
	triage.JoinStack(&joined)
	m.meta.Error = joined.Error
	if !l.FirstFailure.IsZero() {
		m.meta.FirstFailure = l.FirstFailure.UnixNano()
	}
	if key := (message.UniqueKey{Key: l.UniqueKey}); key.Key != "" {
		if _, isJob := scope.NamedQueue(l.Queue); isJob {
			key.Scope = message.JobScope(headers[protocol.HeaderFunction], headers[protocol.HeaderNamespace])
		}
		m.meta.SetUniqueKey(key)
	}
	m.meta.AddEvent(message.Event{Kind: message.EventImported, At: now.UnixNano(), Generation: l.Generation, Attempt: l.Attempts, Actor: actor})
	if l.Edits > 0 {
		err = setOriginal(m.Message, l.OriginalPayload)
	}
	return m, err
}

// maxImportedName limits the reason and the source of an imported dead letter, in bytes.
const maxImportedName = 1024

// maxImportedGeneration leaves room for further redrives in the 20 bits that a router keeps of an item's generation.
const maxImportedGeneration = 500_000

func checkExportedFields(l *protocol.DeadLetter) error {
	outOfRange := func(t time.Time) bool { return !t.IsZero() && (t.Unix() <= 0 || !time.Unix(0, t.UnixNano()).Equal(t)) }
	switch {
	case l.Truncated:
		return protocol.Errorf(protocol.CodeInvalidArgs, "the payload was truncated when it was exported: remove this dead letter from the input")
	case l.SizeBytes != 0 && l.SizeBytes != len(l.Payload):
		return protocol.Errorf(protocol.CodeInvalidArgs,
			"the payload has %d bytes, but size_bytes is %d: import the output of waybill dlq export, and remove size_bytes if you changed the payload", len(l.Payload), l.SizeBytes)
	case l.Generation > maxImportedGeneration:
		return protocol.Errorf(protocol.CodeLimitExceeded, "the generation %d exceeds the limit of %d: lower it", l.Generation, maxImportedGeneration)
	case l.Edits == 0 && len(l.OriginalPayload) > 0:
		return protocol.Errorf(protocol.CodeInvalidArgs, "original_payload is set, but edits is 0: set both or neither")
	case len(l.Error)+len(l.Stack) > 3*protocol.MaxErrorText: // JSON replaces each invalid byte with three bytes
		return protocol.Errorf(protocol.CodeLimitExceeded, "the error has %d bytes: shorten it to %d", len(l.Error)+len(l.Stack), protocol.MaxErrorText)
	case max(len(l.Reason), len(l.Source)) > maxImportedName:
		return protocol.Errorf(protocol.CodeLimitExceeded, "the reason or the source is too long: shorten it to %d bytes", maxImportedName)
	case slices.ContainsFunc([]time.Time{l.PublishedAt, l.FirstFailure, l.LastFailure}, outOfRange):
		return protocol.Errorf(protocol.CodeInvalidArgs, "published_at, first_failure or last_failure is out of range: use a time between 1970 and 2262")
	case len(l.UniqueKey) > protocol.MaxUniqueKey, l.UniqueKey != "" && scope.SubscribedTopic(l.Queue) != "":
		return protocol.Errorf(protocol.CodeInvalidArgs, "unique_key exceeds %d bytes or is set for a topic subscriber: remove it", protocol.MaxUniqueKey)
	case l.Group != "":
		return protocol.CheckGroup(l.Group)
	}
	return nil
}

// exactHeaders returns the headers of an exported dead letter with their original bytes.
func exactHeaders(l *protocol.DeadLetter) map[string][]string {
	headers := make(map[string][]string, len(l.Headers))
	maps.Copy(headers, l.Headers)
	for name, values := range l.HeadersBase64 {
		headers[name] = make([]string, len(values))
		for i, value := range values {
			headers[name][i] = string(value)
		}
	}
	return headers
}

// checkExportedHeaders returns an error unless a publish could have stored the headers.
func checkExportedHeaders(headers map[string][]string, isJob bool) error {
	own := maps.Clone(headers)
	for _, name := range []string{protocol.HeaderFunction, protocol.HeaderNamespace, protocol.HeaderReceipt} {
		if values := own[name]; isJob && len(values) == 1 && protocol.CheckHeaderValue(name, values[0]) == nil {
			delete(own, name)
		}
	}
	if (&message.Message{Headers: own}).Expiry() != 0 && len(own[protocol.HeaderExpiresAt]) == 1 {
		delete(own, protocol.HeaderExpiresAt)
	}
	for name := range own {
		// A publish may set these headers, but the router never stores them.
		if lower := strings.ToLower(name); strings.HasPrefix(lower, "waybill-") || strings.HasPrefix(lower, "nats-") {
			return protocol.Errorf(protocol.CodeReservedHeader, "header %.200q is reserved or has an invalid value: remove it", name)
		}
	}
	if isJob {
		return cmp.Or(checkJobFunction(headers), protocol.CheckHeaders(own))
	}
	return protocol.CheckHeaders(own)
}

// checkJobFunction returns an error unless the headers of a job name a function that a worker can run.
func checkJobFunction(h nats.Header) error {
	f := clientwire.FunctionSpec{ID: h.Get(protocol.HeaderFunction), Namespace: cmp.Or(h.Get(protocol.HeaderNamespace), protocol.DefaultNamespace)}
	switch {
	case f.ID == "":
		return protocol.Errorf(protocol.CodeInvalidArgs, "the message is in a job queue but has no function in the header %s: enqueue a new job instead", protocol.HeaderFunction)
	case f.IsReserved():
		return protocol.Errorf(protocol.CodeForbidden, "%s is a built-in function and does not accept jobs: call it directly", f.ID)
	}
	return cmp.Or(scope.CheckFunction(f.ID), scope.CheckNamespace(f.Namespace))
}
