package scope

import (
	"strings"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Handle returns the handle of a message, with which any client can follow or cancel it. queue is a full queue name.
// The forms are job.<named queue>.<message id> and queue.<execution>.<route>.<message id>. A topic message has one
// state per subscriber, so Handle returns "" for any other queue.
func Handle(queue, messageID string) string {
	if name, ok := strings.CutPrefix(queue, JobsPrefix); ok {
		return "job." + name + "." + messageID
	}
	if rest, ok := strings.CutPrefix(queue, QueuePrefix); ok {
		execution, route, _ := strings.Cut(rest, "/")
		return "queue." + execution + "." + route + "." + messageID
	}
	return ""
}

// ParseHandle is the inverse of Handle. It returns INVALID_ARGS if handle is malformed.
func ParseHandle(handle string) (queue string, id protocol.MessageID, _ error) {
	last := strings.LastIndexByte(handle, '.')
	kind, name, _ := strings.Cut(handle[:max(last, 0)], ".")
	execution, route, _ := strings.Cut(name, ".")
	switch id, err := uuid.Parse(handle[last+1:]); {
	case err != nil:
	case kind == "job" && CheckQueue(name) == nil:
		return JobsQueue(name), id, nil
	case kind == "queue" && CheckExecution(execution) == nil && CheckRoute(route) == nil:
		return ScopedName(execution, route), id, nil
	}
	return "", id, protocol.Errorf(protocol.CodeInvalidArgs,
		"invalid handle %s: use the handle from a publish, which is job.QUEUE.MESSAGE_ID or queue.EXECUTION.ROUTE.MESSAGE_ID; topic messages have none", quoted(handle))
}
