package filestore

import (
	"fmt"
	"slices"
	"strings"

	"github.com/nats-io/nats-server/v2/server"
)

// LogKind is the meaning of a warning or an error in the server's log.
type LogKind int

// The values of LogKind.
const (
	// LogOther is any message without one of the following kinds.
	LogOther LogKind = iota
	// LogRoutine occurs in normal operation, or repeats what Waybill logs with its cause.
	LogRoutine
	// LogClient is about one client, which can cause such messages at will and can choose a part of their text.
	LogClient
	// LogUnreachablePeer has two arguments: the number of the attempt to connect, and its error.
	LogUnreachablePeer
	// LogDuplicateName means that a node with the server's own name has connected.
	LogDuplicateName
	// LogWriteError means that a stream or Raft group rejects writes until a restart. The server keeps running.
	LogWriteError
	// LogApplyError is logged on the goroutine of a replica that cannot apply an entry of the Raft log.
	LogApplyError
)

// Messages about one connection contain one of these markers.
const clientMarker, routeMarker = " - cid:", " - rid:"

// routineTexts occur in the warnings of a normal start, stop or restore.
var routineTexts = []string{
	"Plaintext passwords detected", // the system account has a random one
	"Waiting for routing to be established",
	"JetStream has not established contact with a meta leader",
	"Metalayer blocking snapshot",
	"resetting first sequence",
	"Falling behind in health check",
	"Health check OK",
}

// KindOfLog returns the kind of the message that the server logs with the given format and arguments.
func KindOfLog(format string, args ...any) LogKind {
	text := fmt.Sprintf(format, args...)
	contains := func(part string) bool { return strings.Contains(text, part) }
	switch {
	case (contains(clientMarker) || contains(routeMarker)) && contains(server.ErrAuthentication.Error()):
		return LogRoutine
	case contains(clientMarker): // the server puts a client's name and input even into the format
		return LogClient
	case strings.HasPrefix(format, "Error trying to connect to route") && len(args) == 2:
		return LogUnreachablePeer
	case strings.Contains(format, "Remote server has a duplicate name"):
		return LogDuplicateName
	case strings.Contains(strings.ToLower(format), "critical write error"):
		return LogWriteError
	case strings.HasPrefix(format, "Error applying stream entries"):
		return LogApplyError
	case slices.ContainsFunc(routineTexts, contains):
		return LogRoutine
	default:
		return LogOther
	}
}

// IsWriteError reports whether a problem from the server's health check has the same cause as LogWriteError.
func IsWriteError(problem string) bool { return strings.Contains(problem, "write error") }
