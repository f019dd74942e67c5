//go:build !no_pulsar

package pulsar

import (
	"fmt"
	"strings"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/crypto"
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
	return fmt.Errorf("message %s in topic %s is %s, so it stays on the broker with all others of its kind; read them with a Pulsar client, and remove them with pulsar-admin topics clear-backlog once the queue is drained",
		m.ID(), m.Topic(), reason)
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
