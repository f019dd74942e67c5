package app

import (
	"bytes"
	"cmp"
	"errors"
	"reflect"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/internal/exactjson"
)

const (
	kindJob      = "job"
	kindStage    = "stage"
	kindFunction = "function"
	kindObserver = "observer"
	kindListener = "listener"
)

// Validator is implemented by arguments whose values must follow further rules. If Validate fails, the sender returns
// INVALID_ARGS, and a worker hands the message back. The queue's status shows the error, so it should name the field but
// not its value.
type Validator interface {
	Validate() error
}

// target is the untyped part of a job, stage, function or topic subscriber.
type target struct {
	app     *App
	kind    string
	name    string    // starts with the application's name, unless it is the id of a Function
	queue   string    // the name of a named queue, or */ROUTE
	onEnd   EndOption // the default of a job, or nil
	handler *handler  // nil if another program handles the messages; guarded by the catalog
	// isScheduled reports that a schedule sends messages to the target, so every worker declares its queue. The catalog guards it.
	isScheduled bool

	topic        string // of a subscriber
	subscription []client.WorkOption
}

// declare adds t, whose arguments have type A, to its application. err is the result of checking its name and options.
func declare[A any](t *target, err error) {
	if args := reflect.TypeFor[A](); args.Kind() != reflect.Struct && args.Kind() != reflect.Map {
		err = invalidf("its arguments have the type %v: use a struct, so that fields can be added", args)
	}
	t.app.catalog.report(t.String(), cmp.Or(err, t.app.catalog.addTarget(t)))
}

func (t *target) String() string { return "the " + t.kind + " " + t.name }

// isSelectedBy reports whether Only selects t with a name that has the application's prefix.
func (t *target) isSelectedBy(name string) bool {
	if t.kind == kindFunction {
		return t.app.qualify(t.name) == name
	}
	return t.name == name
}

// destination returns where the messages go. A job ignores the execution.
func (t *target) destination(execution string) client.Destination {
	if t.kind == kindJob {
		return client.Job(t.queue, t.app.name, t.name)
	}
	return client.Queue(execution, t.name)
}

// selfDecoder is a *Ended.
type selfDecoder interface {
	decode(t *target, data []byte) error
}

// decodeArgs returns an error that rejects a malformed payload, and hands back any other that does not fit A.
func decodeArgs[A any](t *target, data []byte) (A, error) {
	if _, isEnded := any((*A)(nil)).(selfDecoder); isEnded {
		ended := new(A)
		err := any(ended).(selfDecoder).decode(t, data) //nolint:errcheck,forcetypeassert // it was just checked
		return *ended, err
	}
	_, isRunEnd := any((*A)(nil)).(*RunEnd) // a newer mesh may add fields to it
	if isRunEnd || t.kind != kindJob && t.kind != kindStage {
		return decodeShared[A](t, data)
	}
	if data = bytes.TrimSpace(filter.TrimMark(data)); len(data) == 0 || string(data) == "null" {
		data = []byte("{}") // a schedule or final stage without data
	}
	args, err := exactjson.Unmarshal[A](data)
	if data[0] != '{' || errors.Is(err, exactjson.ErrMalformed) {
		return args, client.Reject(invalidf("malformed arguments for %v: the payload is not a JSON object", t))
	}
	if err == nil {
		err = validate(&args)
	}
	if err != nil {
		return args, client.Incompatible(invalidf("cannot decode the arguments of %v: %v", t, err))
	}
	return args, nil
}

// encodeShared validates and encodes the payload of a topic or the input of a function, which subject names.
func encodeShared[T any](a *App, subject string, value T) ([]byte, error) {
	if err := a.catalog.err(); err != nil {
		return nil, err
	}
	data, err := marshal(value)
	if err = cmp.Or(err, validate(&value)); err != nil {
		return nil, invalidf("invalid value for %s; nothing was sent: %v", subject, err)
	}
	return data, nil
}

// decodeShared decodes the payload of a topic or the input of a function. It ignores unknown fields, because the sender
// may be another application. Its error dead-letters a message, and reaches a caller as INVALID_ARGS.
func decodeShared[T any](t *target, data []byte) (T, error) {
	value, err := exactjson.UnmarshalStandard[T](filter.TrimMark(data))
	if err == nil {
		err = validate(&value)
	}
	if err != nil {
		return value, client.Reject(invalidf("cannot decode the value for %v: %v", t, err))
	}
	return value, nil
}

func validate(args any) error {
	if v, ok := args.(Validator); ok {
		return v.Validate()
	}
	return nil
}
