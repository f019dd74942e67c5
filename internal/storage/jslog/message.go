package jslog

import (
	"context"
	"fmt"

	"github.com/nats-io/nats.go"
)

// The functions in this file access single messages of a stream that holds no log.

// Store publishes a message to the stream that has its subject, and returns its sequence. After an error, the message may
// still be stored.
func Store(ctx context.Context, conn *nats.Conn, subject string, data []byte) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	m, err := requestOnConnection(ctx, conn, &nats.Msg{Subject: subject, Data: data})
	if err != nil {
		return 0, err
	}
	return parseAck(m)
}

// ReadOnReplica is like NewestOnReplica for the message with the given sequence.
func ReadOnReplica(ctx context.Context, conn *nats.Conn, stream string, seq uint64) (Frame, error) {
	return getOnReplica(ctx, conn, stream, fmt.Appendf(nil, `{"seq":%d}`, seq))
}

// ReadNextOf is like ReadNext for the messages of one subject.
func ReadNextOf(ctx context.Context, conn *nats.Conn, stream, subject string, from uint64) (Message, error) {
	return getMessage(ctx, conn, stream, map[string]any{"seq": from, "next_by_subj": subject})
}

// Delete removes a message. It fails if the stream does not have it.
func Delete(ctx context.Context, conn *nats.Conn, stream string, seq uint64) error {
	return jetStreamRequest(ctx, conn, "STREAM.MSG.DELETE."+stream, map[string]any{"seq": seq, "no_erase": true}, &struct{}{})
}
