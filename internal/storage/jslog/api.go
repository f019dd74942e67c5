package jslog

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
)

// apiError is a JetStream API error with a shorter text.
type apiError struct{ cause *jetstream.APIError }

func (e apiError) Error() string {
	return fmt.Sprintf("JetStream: %s (%d)", e.cause.Description, e.cause.ErrorCode)
}

func (e apiError) Unwrap() error { return e.cause }

// IsStorageFull reports whether a write failed because the server, disk, account or stream is full.
func IsStorageFull(err error) bool {
	return jswait.HasCode(err, errCodeNoResources, errCodeNoStorage, errCodeNotStored, errCodeAccountFull)
}

// StreamState is the subset of JetStream's stream state that Waybill uses.
type StreamState struct {
	Messages int64             `json:"messages"` // number of frames (stream messages, one per commit)
	Bytes    int64             `json:"bytes"`
	First    uint64            `json:"first_seq"`
	Last     uint64            `json:"last_seq"`
	Deleted  []uint64          `json:"deleted"`
	Subjects map[string]uint64 `json:"subjects"` // frames per subject
}

// StreamInfo requests the stream's state from its leader, with counts for the subjects that match
// filter.
func StreamInfo(ctx context.Context, conn *nats.Conn, stream, filter string) (StreamState, error) {
	var info struct {
		State StreamState `json:"state"`
	}
	err := jetStreamRequest(ctx, conn, "STREAM.INFO."+stream, map[string]any{"subjects_filter": filter, "deleted_details": true}, &info)
	return info.State, err
}

// jetStreamRequest sends a request to the JetStream API and decodes the reply.
func jetStreamRequest(ctx context.Context, conn *nats.Conn, verb string, body, answer any) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	data, err := json.Marshal(body)
	if err != nil {
		return err
	}
	err = jswait.CallLeader(ctx, conn, verb, data, answer)
	if refused, ok := errors.AsType[*jetstream.APIError](err); ok {
		return apiError{refused}
	}
	return err
}

// NewestOf requests a subject's newest frame from the stream's leader. The sequence is 0 if there
// is no frame.
func NewestOf(ctx context.Context, conn *nats.Conn, stream, subject string) (Frame, error) {
	m, err := getMessage(ctx, conn, stream, map[string]any{"last_by_subj": subject})
	return Frame{m.Seq, m.Data}, err
}

// NewestOnReplica is like NewestOf, but asks any replica, preferably the one on the connected server. The frame may be
// out of date, and a replica that has none causes an error. The reply is not encoded as JSON, so it is far cheaper.
func NewestOnReplica(ctx context.Context, conn *nats.Conn, stream, subject string) (Frame, error) {
	return getOnReplica(ctx, conn, stream, fmt.Appendf(nil, `{"last_by_subj":%q}`, subject))
}

func getOnReplica(ctx context.Context, conn *nats.Conn, stream string, selector []byte) (Frame, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	m, err := conn.RequestWithContext(ctx, directGetPrefix+stream, selector)
	if err != nil {
		return Frame{}, err
	}
	seq, err := strconv.ParseUint(m.Header.Get(headerSequence), 10, 64)
	if err != nil {
		return Frame{}, fmt.Errorf("failed to read the log: %s %s", m.Header.Get(headerStatus), m.Header.Get("Description"))
	}
	return Frame{seq, m.Data}, nil
}

// getMessage requests the message that selector describes from the stream's leader. The sequence is 0 if
// there is no such message.
func getMessage(ctx context.Context, conn *nats.Conn, stream string, selector map[string]any) (Message, error) {
	var got struct {
		Message Message `json:"message"`
	}
	switch err := jetStreamRequest(ctx, conn, "STREAM.MSG.GET."+stream, selector, &got); {
	case jswait.HasCode(err, jetstream.JSErrCodeMessageNotFound):
		return Message{}, nil
	case err != nil:
		return Message{}, err
	case got.Message.Seq == 0:
		return Message{}, errors.New("ledger: JetStream reply has no message")
	}
	return got.Message, nil
}

// OldestStored returns a stream sequence below which the named ledger, one log within the stream, has no frames. It is
// the sequence of the ledger's oldest frame, or that of the stream's if no later frame has been deleted, because reading
// a large frame is expensive. It returns 0 if the ledger has no frame or there is no stream.
func OldestStored(ctx context.Context, conn *nats.Conn, stream, name string) (uint64, error) {
	subject := shardmap.Subject(shardmap.ServiceOf(name), name)
	state, err := StreamInfo(ctx, conn, stream, subject)
	switch {
	case errors.Is(err, jetstream.ErrStreamNotFound):
		return 0, nil
	case err != nil || len(state.Subjects) == 0:
		return 0, err
	case state.First+uint64(state.Messages) > state.Last:
		return state.First, nil
	}
	m, err := ReadNextOf(ctx, conn, stream, subject, 1)
	return m.Seq, err
}

// Purge removes the frames below the sequence seq from a stream.
func Purge(ctx context.Context, conn *nats.Conn, stream string, seq uint64) error {
	return jetStreamRequest(ctx, conn, "STREAM.PURGE."+stream, map[string]any{"seq": seq}, &struct{}{})
}
