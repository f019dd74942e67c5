//go:build !no_pulsar

package pulsar

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/crypto"
	"github.com/apache/pulsar-client-go/pulsar/log"
)

// passEncrypted makes a consumer receive encrypted messages as they are. By default, the client rejects them forever and
// never returns their flow permits, which stops the consumer.
func passEncrypted() *pulsar.MessageDecryptionInfo {
	return &pulsar.MessageDecryptionInfo{ConsumerCryptoFailureAction: crypto.ConsumerCryptoFailureActionConsume}
}

// checkReadable returns an error if m's payload may differ from what its producer sent. Such a message must stay on the
// broker, which has the only complete copy.
//
// The client returns only the last chunk of an uncompressed message from a C++ or Python producer, and that cannot be
// told apart from a complete payload. A complete one would exceed the size of a retry or dead letter.
func checkReadable(m pulsar.Message) error {
	var reason string
	switch {
	case m.GetEncryptionContext() != nil:
		reason = "encrypted"
	case strings.Contains(m.ID().String(), ";"): // the IDs of the first and the last chunk
		reason = "chunked"
	default:
		return nil
	}
	return unreadableError(m.ID().String(), m.Topic(), reason)
}

func unreadableError(id, topic, reason string) error {
	return fmt.Errorf("message %s in topic %s is %s, so it stays on the broker with all others of its kind; "+
		"read them with a Pulsar client, and remove them with pulsar-admin topics skip once they are the oldest of the subscription", id, topic, reason)
}

// chunkExpiry is the time after which the client acknowledges the chunks of an incomplete message. Its default is a
// minute. It is finite because each chunked message occupies a goroutine for that long.
const chunkExpiry = 24 * time.Hour

// subscribe creates a consumer that leaves the messages on the broker that the client cannot decode, and reports each
// to keep. keep must not block.
func (b *Broker) subscribe(o pulsar.ConsumerOptions, keep func(error)) (pulsar.Consumer, error) {
	o.Name = "waybill-" + rand.Text()
	if o.Type != pulsar.Exclusive { // a session, whose flow permits can run out between two chunks
		o.ExpireTimeOfIncompleteChunk = chunkExpiry
	}
	b.reporters.Store(o.Name, keep)
	consumer, err := b.client().Subscribe(o)
	if err != nil {
		b.reporters.Delete(o.Name)
	}
	return consumer, err
}

// closeConsumer closes a consumer that subscribe has created.
func (b *Broker) closeConsumer(c pulsar.Consumer) {
	c.Close()
	b.reporters.Delete(c.Name())
}

// discardLog is what the client logs just before it acknowledges a message that it cannot decode. That includes an
// unbatched message with neither payload nor properties.
const discardLog = "Discarding corrupted message"

// preventDiscard receives the client's warnings, and keeps the client from acknowledging a message that it cannot
// decode. The client has no option for that, but it logs the ID that it is about to send. Replacing it with the
// position before the first message makes the broker ignore the acknowledgment. See docs/design/broker-behavior.md#unreadable-messages.
func (b *Broker) preventDiscard(text string, fields log.Fields) {
	id, ok := fields["msgID"].(interface {
		GetLedgerId() uint64
		GetEntryId() uint64
	})
	if text != discardLog || !ok {
		return
	}
	reason := fmt.Sprintf("empty and without properties, or corrupt (%v)", fields["validationError"])
	report := unreadableError(fmt.Sprintf("%d:%d", id.GetLedgerId(), id.GetEntryId()), fmt.Sprint(fields["topic"]), reason)
	const first uint64 = math.MaxUint64                                                                       // the broker reads it as -1
	if err := json.Unmarshal(fmt.Appendf(nil, `{"ledgerId": %d, "entryId": %[1]d}`, first), id); err != nil { // the ID's type is internal
		b.Log.Error("failed to keep a message that the Pulsar client discards", "error", err, "topic", fields["topic"])
	}
	if keep := b.reporters.Get(fields["name"]); keep != nil {
		keep(report)
	}
}

// keep reports a message that the session leaves unacknowledged. Only the first one is named.
func (x *session) keep(err error) {
	if x.unreadable.CompareAndSwap(nil, &err) {
		x.c.b.SetWarnings(x.c.b.Log, unreadableSource(x.c.handle.topic), err.Error())
	}
}

// clearUnreadable ends the report of a queue's unreadable messages, because the queue is empty or deleted.
func (b *Broker) clearUnreadable(topic string) {
	if x := b.sessions.Get(topic); x != nil {
		x.unreadable.Store(nil)
	}
	b.SetWarnings(b.Log, unreadableSource(topic))
}

func unreadableSource(topic string) string { return "unreadable " + topic }

// Err returns the reason that the consumer cannot receive messages, or else that it does not deliver one.
func (c *consumer) Err() error {
	if x := c.b.sessions.Get(c.handle.topic); x != nil {
		if err := x.unreadable.Load(); err != nil {
			return *err
		}
	}
	return c.ConsumeLoop.Err()
}
