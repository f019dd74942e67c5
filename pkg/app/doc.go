// Package app declares the typed jobs and pipeline stages of an application, enqueues them and runs their workers.
//
//	type Invoice struct {
//		Order int `json:"order"`
//	}
//
//	var (
//		shop = app.New("shop")
//		send = app.NewJob[Invoice](shop, "send", client.MaxRetries(5))
//	)
//
// Each job has its own queue, unless it is declared on a [Queue]. A producer needs only these declarations:
//
//	handle, err := send.Enqueue(ctx, Invoice{Order: 7})
//
// A worker adds the handlers:
//
//	send.Work(func(ctx context.Context, in Invoice) error { return mail(ctx, in.Order) })
//	err := shop.Run(ctx)
//
// A handler's error settles its message as that of a [client.Handler] does. Errors of this package have a code, which
// protocol.CodeOf returns.
//
// # Pipelines
//
// The handler of a stage sends messages to other stages with [ResultStage.Emit]. A [JoinStage] waits for messages and reads
// their [Results]. [JoinStage.StartAfter] starts one run of the pipeline, an [Execution], and returns its handle.
// [OnEnd] names a job that receives each outcome of the run, and [JoinStage.EmitOn] holds a message until a signal.
//
// # Topics and functions
//
// A [Topic] sends each payload to all of its subscribers, and a [Function] replies to direct calls. Other applications
// use both, so their names have no prefix, and their values differ from the arguments below. A value can have any type, and
// is not stored in [App.Blobs]. The receiver decodes it with encoding/json, which ignores unknown fields. If that or
// [Validator] fails, or a required field is missing, the message is dead-lettered, or the call returns INVALID_ARGS.
//
// # Values
//
// Arguments are a struct or map, and travel as one JSON object with the tags and marshalers of encoding/json. An argument
// or result arrives equal to what was sent, or is refused with the path of the field. A nil slice or map equals an empty
// one, and a time keeps its instant and offset. The receiver truncates a time to its own precision.
//
// The sender returns INVALID_ARGS for:
//
//   - an unexported field, or one tagged "-", that is not zero
//   - an interface that holds anything but a bool, float64, string, []any or map[string]any
//   - NaN, an infinity, or a string that is not UTF-8
//   - a value that its own marshaling methods do not restore
//   - a first field with the name $waybill_blob, which marks a reference to [App.Blobs]
//
// A worker hands a message back for another version, without consuming an attempt (see [client.Incompatible]), if it has:
//
//   - an unknown field at any depth; names are case-sensitive
//   - no value for a required field, at any depth
//   - a value of another type, or null for anything but a pointer or interface
//   - a number or array that its field cannot hold exactly
//
// A payload that is not a JSON object is dead-lettered immediately. A handle ignores the unknown fields of a result.
//
// A field of any argument or result is required, unless it is a pointer or is tagged omitzero or omitempty. Such an optional
// field is zero if it is missing. A type with its own marshaling methods decides which of its fields are required.
//
// Tag a new field with omitzero, so that both versions can handle the messages that do not use it. In a partial update,
// tag each pointer with omitzero too, because a nil pointer is otherwise sent as null.
//
// # Tests
//
// [Record] returns a context in which a unit test can call a handler. Package waybilltest starts a temporary mesh.
package app
