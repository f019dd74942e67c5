// Package subjectguard validates subjects that arrive from other NATS clients.
//
// The sender of a request chooses its reply subject, but the receiver publishes the reply
// with its own permissions. Without validation, a sender could make a service or a worker
// write to the mesh's message logs or call the JetStream API.
package subjectguard

import (
	"log/slog"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/logthrottle"
)

// MaxLength is the maximum length of a reply or delivery subject, in bytes. NATS closes a
// connection that sends a protocol line over 4,096 bytes, so an unbounded subject could
// disconnect the component that forwards it.
const MaxLength = 1024

// ValidReply reports whether a request may have subject as its reply subject. Subjects that
// start with "wb." (the mesh) or "$" (NATS APIs such as $JS, $KV, $SRV and $SYS) are
// reserved. The empty subject, which requests no reply, is valid.
func ValidReply(subject string) bool {
	return len(subject) <= MaxLength && !strings.HasPrefix(subject, "wb.") && !strings.HasPrefix(subject, "$")
}

// ValidDelivery reports whether a router may send deliveries to subject.
func ValidDelivery(subject string) bool {
	return len(subject) <= MaxLength && strings.HasPrefix(subject, clientwire.SubjectDeliver) && !strings.ContainsAny(subject, " \t\r\n")
}

// Requests returns a handler that passes messages with a valid reply subject to next and
// drops the others. To keep a sender from flooding log, it logs them at a limited rate.
func Requests(log *slog.Logger, next nats.MsgHandler) nats.MsgHandler {
	return guard(log, ValidReply, "an inbox that is neither reserved nor oversized", next)
}

// Calls is like Requests for the calls of a function that a worker serves on a mesh with
// authentication. A reply subject must have the form _CALL.<user>.<token>. With any other, a caller
// could make the worker publish where only the worker may, such as its replies to routers.
func Calls(log *slog.Logger, next nats.MsgHandler) nats.MsgHandler {
	return guard(log, validCallReply, "_CALL.<user>.<random token>", next)
}

func validCallReply(subject string) bool {
	return subject == "" || len(subject) <= MaxLength && strings.HasPrefix(subject, clientwire.CallPrefix) && strings.Count(subject, ".") == 2
}

func guard(log *slog.Logger, valid func(reply string) bool, want string, next nats.MsgHandler) nats.MsgHandler {
	log = logthrottle.New(log)
	return func(m *nats.Msg) {
		if valid(m.Reply) {
			next(m)
			return
		}
		log.Warn("dropped a request with an invalid reply subject", "subject", m.Subject, "reply", m.Reply, "want", want)
	}
}
