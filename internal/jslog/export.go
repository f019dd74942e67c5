package jslog

import (
	"context"
	"errors"
	"fmt"
	"strconv"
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
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	sub, err := conn.SubscribeSync(conn.NewInbox())
	if err != nil {
		return nil, err
	}
	defer func() { _ = sub.Unsubscribe() }() // fails only if the connection is closed
	request := fmt.Sprintf(`{"seq":%d,"batch":%d,"max_bytes":%d,"next_by_subj":">"}`, from, readFrames, maxBytes)
	if err := conn.PublishRequest("$JS.API.DIRECT.GET."+stream, sub.Subject, []byte(request)); err != nil {
		return nil, err
	}
	var frames []Message
	for {
		m, err := sub.NextMsgWithContext(ctx)
		if err != nil {
			return nil, err
		}
		switch status := m.Header.Get(headerStatus); {
		case status == "204" || status == "404":
			return frames, nil
		case status != "":
			return nil, fmt.Errorf("failed to read the log: %s %s", status, m.Header.Get("Description"))
		}
		seq, errSeq := strconv.ParseUint(m.Header.Get(headerSequence), 10, 64)
		at, errTime := time.Parse(time.RFC3339Nano, m.Header.Get(nats.JSTimeStamp))
		if err := errors.Join(errSeq, errTime); err != nil {
			return nil, err
		}
		frames = append(frames, Message{Seq: seq, Time: at, Subject: m.Header.Get(nats.JSSubject), Data: m.Data})
	}
}

// ReadNext returns the first message of any stream at or after the sequence from, according to the
// stream's leader. The message's sequence is 0 if there is none.
func ReadNext(ctx context.Context, conn *nats.Conn, stream string, from uint64) (Message, error) {
	var got struct {
		Message Message `json:"message"`
	}
	err := jetStreamRequest(ctx, conn, "STREAM.MSG.GET."+stream, map[string]any{"seq": from, "next_by_subj": ">"}, &got)
	if refused, ok := errors.AsType[*apiError](err); ok && refused.ErrCode == errCodeNotFound {
		return Message{}, nil
	}
	return got.Message, err
}
