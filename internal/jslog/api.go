package jslog

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/jswait"
	"github.com/waybill-mq/waybill/internal/shardmap"
)

type apiError struct {
	Code        int    `json:"code"`
	ErrCode     int    `json:"err_code"`
	Description string `json:"description"`
}

func (e *apiError) Error() string { return fmt.Sprintf("JetStream: %s (%d)", e.Description, e.ErrCode) }

// IsStorageFull reports whether a write failed because the server, disk, account or stream is full.
func IsStorageFull(err error) bool {
	code := 0
	if refused, ok := errors.AsType[*apiError](err); ok {
		code = refused.ErrCode
	} else if refused, ok := errors.AsType[*jetstream.APIError](err); ok {
		code = int(refused.ErrorCode)
	}
	switch code {
	case errCodeNoResources, errCodeNoStorage, errCodeNotStored, errCodeAccountFull:
		return true
	}
	return false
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
	reply, err := jswait.RequestLeader(ctx, conn, verb, data)
	if err != nil {
		return err
	}
	var failed struct {
		Error *apiError `json:"error"`
	}
	if err := json.Unmarshal(reply, &failed); err != nil {
		return err
	}
	if failed.Error != nil {
		return failed.Error
	}
	return json.Unmarshal(reply, answer)
}

// NewestOf requests a subject's newest frame from the stream's leader. The sequence is 0 if there
// is no frame.
func NewestOf(ctx context.Context, conn *nats.Conn, stream, subject string) (Frame, error) {
	return getFrame(ctx, conn, stream, map[string]any{"last_by_subj": subject})
}

// getFrame requests the frame that selector describes from the stream's leader. The sequence is 0 if
// there is no such frame.
func getFrame(ctx context.Context, conn *nats.Conn, stream string, selector map[string]any) (Frame, error) {
	var got struct {
		Message struct {
			Seq  uint64 `json:"seq"`
			Data []byte `json:"data"`
		} `json:"message"`
	}
	err := jetStreamRequest(ctx, conn, "STREAM.MSG.GET."+stream, selector, &got)
	refused, ok := errors.AsType[*apiError](err)
	switch {
	case ok && refused.ErrCode == errCodeNotFound:
		return Frame{}, nil
	case err != nil:
		return Frame{}, err
	case got.Message.Seq == 0:
		return Frame{}, errors.New("ledger: JetStream reply has no message")
	}
	return Frame{got.Message.Seq, got.Message.Data}, nil
}

// OldestStored returns the stream sequence of the oldest frame in the named ledger, which is one
// log within the stream. It returns 0 if there is no frame or no stream.
func OldestStored(ctx context.Context, conn *nats.Conn, stream, name string) (uint64, error) {
	var got struct {
		Message struct {
			Seq uint64 `json:"seq"`
		} `json:"message"`
	}
	service := shardmap.ServiceOf(name)
	err := jetStreamRequest(ctx, conn, "STREAM.MSG.GET."+stream, map[string]any{"seq": 1, "next_by_subj": shardmap.Subject(service, name)}, &got)
	if e, ok := errors.AsType[*apiError](err); ok && (e.ErrCode == errCodeNotFound || e.ErrCode == int(jetstream.JSErrCodeStreamNotFound)) {
		return 0, nil
	}
	return got.Message.Seq, err
}

// Purge removes the frames below the sequence seq from a stream.
func Purge(ctx context.Context, conn *nats.Conn, stream string, seq uint64) error {
	return jetStreamRequest(ctx, conn, "STREAM.PURGE."+stream, map[string]any{"seq": seq}, &struct{}{})
}
