package frame

import (
	"bytes"
	"iter"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// A publish frame goes to a shard subject. Its reply subject is <producer>.frame-<id>, where id is of
// the sender's choice. A reply on that subject is an error that applies to every publish in the frame.
// Otherwise each publish is answered on its own reply subject, or in a receipt frame on
// <producer>.receipts.
const (
	// PublishesToken starts the last token of the reply subject of a publish frame.
	PublishesToken = "frame-"
	// ReceiptsToken is the last token of the subject of a receipt frame.
	ReceiptsToken = "receipts"
)

// MaxPublishesSize is the maximum size of a publish frame or a receipt frame, in bytes. For a publish
// frame, the length of the producer counts once per publish, because a router repeats it that often.
const MaxPublishesSize = 32 << 10

// ProducerOf returns the producer in the reply subject of a publish frame. It returns false for any
// other subject.
func ProducerOf(reply string) (producer string, ok bool) {
	dot := strings.LastIndexByte(reply, '.')
	if dot < 0 || !strings.HasPrefix(reply[dot+1:], PublishesToken) {
		return "", false
	}
	// In an ordinary reply subject, the request id is arbitrary and follows a stamp.
	producer = reply[:dot]
	last := producer[strings.LastIndexByte(producer, '.')+1:]
	return producer, len(last) < len(producer) && (strings.Count(last, "-") != 2 || strings.Trim(last, "0123456789-") != "")
}

// Publish is one publish in a frame.
type Publish struct {
	// Reply holds the last two tokens of the publish's reply subject: the stamp and the request id.
	Reply   []byte
	Headers map[string][]string // each has exactly one value
	Body    []byte
}

// PublishSize returns an upper bound on the bytes that AppendPublish appends.
func PublishSize(reply string, headers map[string][]string, body []byte) int {
	const fixed, perHeader = 16, 8 // length prefixes
	n := fixed + len(reply) + len(body)
	for name, values := range headers {
		n += perHeader + len(name) + len(values[0])
	}
	return n
}

// AppendPublish appends a publish to the frame b. It starts a new frame if b is empty. The arguments
// are the fields of Publish.
func AppendPublish(b []byte, reply string, headers map[string][]string, body []byte) []byte {
	w := resume(b)
	start := w.beginItem()
	w.text(reply)
	w.number(uint64(len(headers)))
	for name, values := range headers {
		w.text(name)
		w.text(values[0])
	}
	w.bytes(body)
	w.endItem(start)
	return w
}

// Publishes returns an iterator over the publishes in a frame. Reply and Body alias b. The iterator
// ends by yielding ErrMalformed if the frame is invalid, or if it holds a reply subject or a header
// that a NATS message could not carry.
func Publishes(b []byte) iter.Seq2[Publish, error] { return decodeItems(b, (*reader).publish) }

func (r *reader) publish() Publish {
	p := Publish{Reply: r.bytes()}
	stamp, requestID, _ := bytes.Cut(p.Reply, []byte{'.'})
	if !isSubjectToken(stamp) || !isSubjectToken(requestID) {
		r.malformed = true
	}
	p.Headers, p.Body = r.headers(), r.bytes()
	return p
}

func (r *reader) headers() (headers map[string][]string) {
	n := r.number()
	if n > protocol.MaxHeaderBytes { // no valid message has so many, and their map would be twenty times their size
		r.malformed = true
	}
	for ; n > 0 && !r.malformed; n-- {
		name, value := string(r.bytes()), string(r.bytes())
		if headers == nil {
			headers = make(map[string][]string)
		}
		if headers[name] != nil || strings.ContainsAny(value, "\r\n") {
			r.malformed = true
		}
		headers[name] = []string{value}
	}
	return headers
}

func isSubjectToken(b []byte) bool {
	return len(b) > 0 && !bytes.ContainsFunc(b, func(c rune) bool { return c <= ' ' || c > '~' || c == '.' || c == '*' || c == '>' })
}

// Receipt confirms one publish of a publish frame.
type Receipt struct {
	RequestID []byte // last token of the publish's reply subject
	Body      []byte // protocol.PublishAck as JSON
}

// ReceiptSize returns an upper bound on the bytes that AppendReceipt appends.
func ReceiptSize(requestID string, body []byte) int { return PublishSize(requestID, nil, body) }

// AppendReceipt appends a receipt to the frame b. It starts a new frame if b is empty.
func AppendReceipt(b []byte, requestID string, body []byte) []byte {
	w := resume(b)
	start := w.beginItem()
	w.text(requestID)
	w.bytes(body)
	w.endItem(start)
	return w
}

// Receipts returns an iterator over the receipts in a frame. Their fields alias b. If the frame is
// invalid, the iterator ends by yielding ErrMalformed.
func Receipts(b []byte) iter.Seq2[Receipt, error] {
	return decodeItems(b, func(r *reader) Receipt { return Receipt{RequestID: r.bytes(), Body: r.bytes()} })
}
