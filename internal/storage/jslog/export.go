package jslog

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"
)

// Message is a message as JetStream stores it.
type Message struct {
	Seq     uint64    `json:"seq"`
	Time    time.Time `json:"time"`
	Subject string    `json:"subject"`
	Header  []byte    `json:"hdrs"` // in NATS wire format
	Data    []byte    `json:"data"`
}

// ReadFrames returns consecutive frames of all ledgers in a stream, without their headers, starting
// at the sequence from. It stops after the frame that reaches maxBytes. It returns none only if the
// stream's leader has none.
func ReadFrames(ctx context.Context, conn *nats.Conn, stream string, from uint64, maxBytes int) ([]Message, error) {
	frames, err := readFromAnyReplica(ctx, conn, stream, from, maxBytes)
	if err != nil || len(frames) > 0 {
		return frames, err
	}
	m, err := ReadNext(ctx, conn, stream, from)
	if err != nil || m.Seq == 0 {
		return nil, err
	}
	m.Header = nil
	return []Message{m}, nil
}

func readFromAnyReplica(ctx context.Context, conn *nats.Conn, stream string, from uint64, maxBytes int) ([]Message, error) {
	var frames []Message
	all := Log{conn: conn, stream: stream, subject: ">"}
	err := all.readDirect(ctx, from, readFrames, maxBytes, func(seq uint64, m *nats.Msg) (bool, error) {
		at, err := time.Parse(time.RFC3339Nano, m.Header.Get(nats.JSTimeStamp))
		frames = append(frames, Message{Seq: seq, Time: at, Subject: m.Header.Get(nats.JSSubject), Data: m.Data})
		return true, err
	})
	if err != nil {
		return nil, err
	}
	return frames, nil
}

// ReadNext returns the first message of any stream at or after the sequence from, according to the
// stream's leader. The message's sequence is 0 if there is none.
func ReadNext(ctx context.Context, conn *nats.Conn, stream string, from uint64) (Message, error) {
	return ReadNextOf(ctx, conn, stream, ">", from)
}
