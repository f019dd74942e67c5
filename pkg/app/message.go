package app

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/internal/blobref"
	"github.com/waybill-mq/waybill/pkg/internal/exactjson"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// outgoing is an encoded message for a job or stage.
type outgoing struct {
	target *target
	args   any // before encoding
	data   []byte
	opts   []client.PublishOption
	onEnd  *target         // nil unless opts name an on_end job
	object *blobref.Object // nil unless data is a reference
}

// role is how a message is sent.
type role int

const (
	roleItem  role = iota
	roleHeld       // the message of a join
	roleFinal      // a final stage
)

// encode validates and encodes a message. It does not access the blob store.
func encode[A any](t *target, as role, args A, opts []client.PublishOption) (*outgoing, error) {
	if err := t.app.catalog.err(); err != nil {
		return nil, err
	}
	options := t.app.catalog.options(t.queue)
	if options.OnceField != "" && as != roleItem {
		return nil, protocol.Errorf(protocol.CodeUnsupported, "%v cannot wait for other messages, because it has a OnceField: use a stage without one", t)
	}
	opts, onEnd, err := checkOnEnd(t, opts)
	if err != nil {
		return nil, err
	}
	data, err := marshal(args)
	if err == nil && data[0] != '{' {
		err = errors.New("their marshaling method does not return a JSON object")
	}
	if err = cmp.Or(err, validate(&args)); err == nil && options.OnceField != "" {
		// The header applies even if the option has not reached the router yet.
		var key string
		key, err = onceKey(data, options.OnceField)
		opts = append([]client.PublishOption{client.OnceKey(key)}, opts...)
	}
	if err != nil {
		return nil, invalidf("invalid arguments for %v; nothing was sent: %v", t, err)
	}
	limit := blobref.MaxInline
	if as == roleFinal {
		limit = blobref.MaxInlineFinal
	}
	return (&outgoing{target: t, args: args, data: data, opts: opts, onEnd: onEnd}).offload(limit), nil
}

// offload returns m, or a copy with a reference if the arguments exceed limit bytes.
func (m *outgoing) offload(limit int) *outgoing {
	if m.object != nil {
		return m
	}
	t := m.target
	object := blobref.New(t.app.Blobs, m.data, limit)
	if object == nil {
		return m
	}
	options := t.app.catalog.options(t.queue)
	data := object.ReferenceWithCopies(options.OnceField, options.GroupField, options.PriorityField)
	return &outgoing{target: t, args: m.args, data: data, opts: m.opts, onEnd: m.onEnd, object: object}
}

// prepare encodes a message that is sent immediately, and stores its blob.
func prepare[A any](ctx context.Context, t *target, args A, opts []client.PublishOption) (*outgoing, error) {
	m, err := encode(t, roleItem, args, opts)
	if err != nil || recordingOf(ctx) != nil {
		return m, err
	}
	return m, m.object.Put(ctx)
}

func marshal[T any](value T) ([]byte, error) {
	data, err := exactjson.Marshal(value)
	return data, cmp.Or(err, blobref.CheckValue(data))
}

var integerPattern = regexp.MustCompile(`^-?\d+$`)

// onceKey returns the text of a top-level field of the JSON object args.
func onceKey(args []byte, field string) (key string, _ error) {
	for _, scalar := range exactjson.Scalars(args) {
		switch {
		case scalar.Name != field:
		case integerPattern.Match(scalar.Value):
			return string(scalar.Value), nil
		case scalar.Value[0] == '"':
			err := json.Unmarshal(scalar.Value, &key)
			return key, err
		}
	}
	return "", fmt.Errorf("the OnceField %q must be the JSON name of a field that holds a string or an integer", field)
}

func (m *outgoing) message(execution string) client.Message {
	message := client.Message{To: m.target.destination(execution), Data: m.data}
	for _, opt := range m.opts {
		opt.Apply(&message)
	}
	return message
}
