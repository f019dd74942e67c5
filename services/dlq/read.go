package dlq

import (
	"context"
	"encoding/json"
	"time"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/internal/shardhost"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

const (
	// maxReadBytes and maxReadCount limit one read from the log. Payloads are loaded even if the
	// list omits them, and error texts can fill a page before all keys are read.
	maxReadBytes = 4 << 20
	maxReadCount = 64
	// maxPageBytes keeps a reply well below 1 MiB.
	maxPageBytes = 768 << 10
)

// Loaded passes a message read from the log to the callers waiting for it.
func (d *dlqShard) Loaded(e *ledger.Entry, m *message.Message, meta message.Meta, err error) {
	d.reader.Loaded(e, m, meta, err)
}

// load reads dead letters from the log in one batch and calls got for each.
func (d *dlqShard) load(letters []*deadLetter, got func(l *deadLetter, m *message.Message, meta message.Meta, err error)) {
	entries := make([]*ledger.Entry, len(letters))
	byKey := make(map[ledger.Key]*deadLetter, len(letters))
	for i, l := range letters {
		entries[i], byKey[l.entry.Key] = l.entry, l
	}
	d.reader.Load(d.ledger, entries, func(e *ledger.Entry, m *message.Message, meta message.Meta, err error) {
		got(byKey[e.Key], m, meta, err)
	})
}

// read reads as many of the keys as fit into one batch. It responds with one element per key, nil
// for a removed dead letter.
func (d *dlqShard) read(q readRequest, respond func([]*protocol.DeadLetter)) {
	keys, found := d.nextReadBatch(q.Keys)
	read := make(map[ledger.Key]*protocol.DeadLetter, len(found))
	left := len(found)
	reply := func() {
		letters := make([]*protocol.DeadLetter, len(keys))
		for i, key := range keys {
			letters[i] = read[key]
		}
		respond(letters)
	}
	if left == 0 {
		reply()
		return
	}
	d.load(found, func(l *deadLetter, m *message.Message, meta message.Meta, err error) {
		read[l.entry.Key] = listEntry(l, m, meta, q.Payloads, err)
		left--
		if left == 0 {
			reply()
		}
	})
}

// nextReadBatch returns the longest prefix of keys that fits into one read, and the dead letters
// that still exist for that prefix. The prefix includes at least one key, even if its dead letter
// exceeds maxReadBytes.
func (d *dlqShard) nextReadBatch(keys []ledger.Key) (first []ledger.Key, found []*deadLetter) {
	size := 0
	for i, key := range keys {
		l := d.lookup(key)
		if l == nil {
			continue
		}
		size += int(l.entry.Size)
		if len(found) == maxReadCount || size > maxReadBytes && len(found) > 0 {
			return keys[:i], found
		}
		found = append(found, l)
	}
	return keys, found
}

// listEntry returns a dead letter as it appears in a list. An unreadable dead letter is listed with
// the read error, so that it does not fail the whole page.
func listEntry(l *deadLetter, m *message.Message, meta message.Meta, payload bool, err error) *protocol.DeadLetter {
	if m == nil && err == nil {
		return nil
	}
	if err != nil {
		m = &message.Message{}
		meta.Error = "failed to read dead letter from the log: " + err.Error()
	}
	letter := describe(l, m, meta)
	if payload {
		letter.Payload = m.Body
	}
	return letter
}

func describe(l *deadLetter, m *message.Message, meta message.Meta) *protocol.DeadLetter {
	letter := &protocol.DeadLetter{
		MessageID:    l.id.String(),
		Queue:        meta.Queue,
		Source:       meta.Source,
		Reason:       meta.Reason,
		Error:        meta.Error,
		Attempts:     meta.Attempt,
		Generation:   meta.Generation,
		PublishedAt:  unixTime(m.PublishedAt),
		FirstFailure: unixTime(meta.FirstFailure),
		LastFailure:  unixTime(meta.LastFailure),
		SizeBytes:    len(m.Body),
		Group:        m.Group,
		Priority:     m.Priority,
		UniqueKey:    meta.UniqueKey().Key,
		Cause:        l.cause.String(),
		Edits:        m.Edits,
	}
	// Execution and Route stay empty for a queue outside an execution.
	letter.Execution, letter.Route, _ = scope.ParseScoped(meta.Queue)
	letter.Topic = scope.SubscribedTopic(meta.Queue)
	return letter
}

func unixTime(ns int64) time.Time {
	if ns == 0 {
		return time.Time{}
	}
	return time.Unix(0, ns).UTC()
}

// handleRead reads dead letters until all keys are read or the reply reaches maxPageBytes.
func handleRead(ctx context.Context, shard *shardhost.Shard[*dlqShard], q readRequest) (readReply, error) {
	reply := readReply{Letters: []*protocol.DeadLetter{}}
	remaining := maxPageBytes
	for len(q.Keys) > 0 {
		letters, err := shardhost.Await(ctx, shard, func(d *dlqShard, respond func([]*protocol.DeadLetter)) { d.read(q, respond) })
		if err != nil {
			return reply, err
		}
		q.Keys = q.Keys[len(letters):]
		for _, letter := range letters {
			if remaining -= sizeOf(letter); remaining < 0 && len(reply.Letters) > 0 {
				return reply, nil
			}
			reply.Letters = append(reply.Letters, letter)
		}
	}
	return reply, nil
}

// sizeOf returns the encoded size of a dead letter in a reply.
func sizeOf(letter *protocol.DeadLetter) int {
	body, err := json.Marshal(letter)
	if err != nil {
		return maxPageBytes
	}
	return len(body) + 1
}
