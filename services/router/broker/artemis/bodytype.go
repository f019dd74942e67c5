//go:build !no_artemis

package artemis

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/go-stomp/stomp/v3/frame"
)

// Artemis puts only a bytes message into a frame as it is. It decodes every other body as a text, which empties or
// garbles a JMS map, object or stream, and the frame does not show the type. See docs/design/broker-behavior.md#unreadable-messages.

// Body types in a management listing.
const (
	typeNone   = "0"
	typeObject = "2"
	typeText   = "3"
	typeBytes  = "4"
	typeMap    = "5"
	typeStream = "6"
)

// Reasons why a message cannot be delivered. Each completes the phrase "the message is".
const (
	reasonObject = "a JMS object message"
	reasonMap    = "a JMS map message"
	reasonStream = "a JMS stream message"
)

// inspectFrame returns the reason why the body of an external message may differ from what its producer sent, or "".
// If needsType is true, only inspectType can decide.
func inspectFrame(f *frame.Frame) (reason string, needsType bool) {
	if f.Header.Get("_AMQ_LARGE_COMPRESSED") == "true" { // Artemis 2.58 inflates the body, but sends it as it is if that fails
		return "compressed", false
	}
	if hasRawBody(f) {
		return "", false
	}
	encoding, isAMQP := f.Header.Contains("JMS_AMQP_ORIGINAL_ENCODING") // a listing has no type for an AMQP message
	switch {
	case encoding == "3" || encoding == "8":
		return reasonStream, false
	case encoding == "7":
		return reasonMap, false
	case isAMQP && f.Header.Get("JMS_AMQP_ContentType") == "application/x-java-serialized-object":
		return reasonObject, false
	}
	return "", !isAMQP
}

// hasRawBody reports whether the broker has copied the body without decoding it; see bodyLength.
func hasRawBody(f *frame.Frame) bool {
	var length bodyLength
	for i := range f.Header.Len() {
		length.observe(f.Header.GetAt(i))
	}
	return length.beforeID
}

// inspectType is like inspectFrame for a message whose body type is known.
func inspectType(f *frame.Frame, bodyType string) (reason string) {
	switch bodyType {
	case typeText, typeBytes:
		return ""
	case typeObject:
		return reasonObject
	case typeMap:
		return reasonMap
	case typeStream:
		return reasonStream
	case typeNone: // JMS clients set this header, and cannot give such a message a body
		if _, isJMS := f.Header.Contains("__AMQ_CID"); isJMS && len(f.Body) == 0 {
			return ""
		}
	}
	return "neither a text nor a bytes message"
}

const opListDelivering = "listDeliveringMessagesAsJSON"

// bodyTypes returns the body type of each message that the consumers of a queue hold, by message number.
func (b *Broker) bodyTypes(ctx context.Context, queue string) (map[string]string, error) {
	replies, err := b.call(ctx, request{resource: onQueue(queue), operation: opListDelivering})
	if err != nil {
		return nil, err
	}
	text, err := replies[0].text()
	if err != nil {
		return nil, err
	}
	var consumers []struct {
		Elements []map[string]json.RawMessage `json:"elements"` // a struct would also match a property named Type
	}
	if err := json.Unmarshal([]byte(text), &consumers); err != nil {
		return nil, fmt.Errorf("message listing is not valid JSON: %w", err)
	}
	types := make(map[string]string)
	for _, c := range consumers {
		for _, m := range c.Elements {
			types[string(m["messageID"])] = string(m["type"])
		}
	}
	return types, nil
}

// unreadableError describes a message that stays on the broker.
func unreadableError(queue, number, reason string) error {
	return fmt.Errorf("message %s in queue %s is %s, so it stays on the broker with all others of its kind; "+
		"pause the queue, move or remove them with the Artemis console or a JMS client, and make the producer send uncompressed text or bytes", number, queue, reason)
}
