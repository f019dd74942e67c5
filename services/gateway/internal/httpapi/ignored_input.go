package httpapi

import (
	"bytes"
	"io"
	"slices"
	"strings"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// maxEmptyBodyBytes is the size above which a body counts as having content.
const maxEmptyBodyBytes = 256

// ignoringBody lists the operations without a body that were released before such operations refused one. Do not add to it.
var ignoringBody = []string{
	"accept-loss", "cancel-by-handle", "cancel-execution", "cancel-message", "cancel-task", "export-dead-letters",
	"list-audit-log", "list-brokers", "list-dead-letter-causes", "list-dead-letters", "list-delayed", "list-executions",
	"list-functions", "list-job-queues", "list-messages", "list-observers", "list-queues", "list-schedules",
	"list-subscriptions", "list-tasks", "list-webhooks", "list-workers", "mq-diagnostic", "pause-task", "peek-queue",
	"ready", "reconcile", "remove-job-queue", "remove-observer", "remove-schedule", "remove-webhook",
	"search-dead-letters", "show-cluster", "show-dead-letter", "show-execution-status", "show-job-queue",
	"show-message-history", "show-message-status", "show-observer", "show-queue-latency", "show-queue-options",
	"show-task", "show-upgrade", "show-webhook", "stats",
}

// ignoringNull lists the operators' requests that treat a null field as omitted. They store definitions, and select no messages.
var ignoringNull = []string{"add-schedule", "add-webhook", "replace-webhook", "rotate-webhook-secret"}

// refusesNull reports whether op refuses null in the fields of its body. A null decodes like an omitted field, so an unset
// variable in a script would turn a dry run into a deletion, or widen a selection.
func refusesNull(op *huma.Operation) bool {
	role := roleOf(op)
	return (role == operator || role == wire.RoleAdmin) && !slices.Contains(ignoringNull, op.OperationID)
}

func nullProblem(name string) *Problem {
	return problemOf(protocol.Errorf(protocol.CodeInvalidArgs, "field %.100q is null; the request had no effect: send a value, or omit the field if you want its default", name))
}

// refuseIgnoredBody returns middleware that refuses a body with content if the operation takes none.
func refuseIgnoredBody(api huma.API) func(huma.Context, func(huma.Context)) {
	return func(ctx huma.Context, next func(huma.Context)) {
		r, _ := humago.Unwrap(ctx)
		op := ctx.Operation()
		if op.RequestBody != nil || r.ContentLength == 0 || slices.Contains(ignoringBody, op.OperationID) || isEmptyBody(r.Body) {
			next(ctx)
			return
		}
		p := problemOf(protocol.Errorf(protocol.CodeInvalidArgs, "this operation takes no body; the request had no effect: remove the body%s", describeQuery(op)))
		_ = huma.WriteErr(api, ctx, p.Status, p.Detail, p) // fails only if the client has disconnected
	}
}

// isEmptyBody reports whether body is blank, {} or null. Some HTTP clients send those with every POST.
func isEmptyBody(body io.Reader) bool {
	data, err := io.ReadAll(io.LimitReader(body, maxEmptyBodyBytes+1))
	content := string(bytes.Join(bytes.Fields(typed.TrimBOM(data)), nil))
	return err == nil && len(data) <= maxEmptyBodyBytes && (content == "" || content == "{}" || content == "null")
}

// describeQuery returns the end of a sentence that names the query parameters of op, if it has any.
func describeQuery(op *huma.Operation) string {
	var names []string
	for _, p := range op.Parameters {
		if p.In == "query" {
			names = append(names, p.Name+"=VALUE")
		}
	}
	if len(names) == 0 {
		return ""
	}
	return ", and pass any option in the query: ?" + strings.Join(names, "&")
}
