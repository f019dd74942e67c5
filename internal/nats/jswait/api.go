package jswait

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// CallLeader is like RequestLeader, but decodes the reply with DecodeReply.
func CallLeader(ctx context.Context, nc *nats.Conn, verb string, request []byte, reply any) error {
	body, err := RequestLeader(ctx, nc, verb, request)
	if err != nil {
		return err
	}
	return DecodeReply(body, reply)
}

// DecodeReply decodes the body of a JetStream API reply into reply, or returns the *jetstream.APIError
// that the body carries.
func DecodeReply(body []byte, reply any) error {
	var status struct {
		Error *jetstream.APIError `json:"error"`
	}
	err := json.Unmarshal(body, reply)
	if err == nil && mayHaveField(body, "error") {
		err = json.Unmarshal(body, &status)
	}
	if err != nil {
		return fmt.Errorf("malformed reply from JetStream: %w", err)
	}
	if status.Error != nil {
		return status.Error
	}
	return nil
}

// HasCode reports whether err is a JetStream API error with one of the codes.
func HasCode(err error, codes ...jetstream.ErrorCode) bool {
	refused, ok := errors.AsType[*jetstream.APIError](err)
	return ok && slices.Contains(codes, refused.ErrorCode)
}

// mayHaveField reports whether a JetStream API reply may have the named field. It is far cheaper than parsing a reply
// that holds a message of several megabytes.
func mayHaveField(body []byte, name string) bool { return bytes.Contains(body, []byte(`"`+name+`"`)) }
