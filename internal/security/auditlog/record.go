// Package auditlog stores and lists the log of administrative changes.
//
// The registry creates the log's JetStream stream with Open. Every service appends to it with Record.
package auditlog

import (
	"context"
	"encoding/json"
	"log/slog"
	"strings"
	"time"
	"unicode"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/redact"
)

const (
	// subjectPrefix is followed by the actor. No role except service can use these subjects.
	subjectPrefix = layout.AuditSubjectPrefix
	// attemptTimeout limits one attempt to store an entry.
	attemptTimeout = time.Second
	// On a cluster, a failed attempt is repeated after retryDelay, for up to retryPeriod. The period
	// outlasts an election and is shorter than the stream's duplicate window of 2 minutes.
	retryDelay  = 250 * time.Millisecond
	retryPeriod = 25 * time.Second
	// maxEntryBytes limits an encoded entry, so that a full page fits into one NATS message. The
	// stream's limit includes the header with the message ID.
	maxEntryBytes = layout.MaxAuditEntryBytes - 64
)

// Operation is a finished request for an administrative change.
type Operation struct {
	Action       string // from the endpoint's access.Rule
	User         string // the authenticated user, or "" if the request named none
	SelfReported string // the name that the requester gave for itself
	// Request and Reply are the endpoint's protocol types, as values. Reply is unused if Err is set.
	Request, Reply any
	Err            error
}

// Record stores an entry for op, unless op was a dry run or a similar request that is not a change.
// It makes one attempt of at most a second, even if ctx has ended. On a cluster, which may be electing
// a leader, it retries for up to 25 s or until ctx ends. The operation has already happened, so a
// failure is not returned: Record writes the entry to log as an error instead.
func Record(ctx context.Context, nc *nats.Conn, log *slog.Logger, op *Operation) {
	e, isChange := newEntry(op)
	if !isChange {
		return
	}
	e.At = meshtime.Now()
	if err := store(ctx, nc, &e); err != nil {
		log.Error("failed to store audit log entry", "actor", e.Actor, "self_reported", e.SelfReported,
			"action", e.Action, "target", e.Target, "result", e.Result, "detail", e.Detail, "error", err)
	}
}

// newEntry returns the entry for op, and reports whether op belongs in the log.
func newEntry(op *Operation) (wire.AuditLogEntry, bool) {
	e := wire.AuditLogEntry{Actor: op.User, Action: op.Action, Result: wire.AuditLogOK}
	if access.ValidateName(op.User) != nil { // only a user's name may become part of a subject
		e.Actor, e.SelfReported = protocol.LocalUser, op.SelfReported
	}
	e.Target = targetOf(op.Request)
	switch {
	case isExempt(op.Request), op.Err == nil && isNoOp(op.Request, op.Reply):
		return e, false
	case op.Err == nil:
		e.Detail = outcomeOf(op.Reply)
	default:
		e.Result, e.Detail = failureOf(op.Request, op.Err)
	}
	e.SelfReported, e.Detail = oneLine(e.SelfReported), oneLine(e.Detail)
	return e, true
}

// oneLine replaces unprintable characters, so that a requester's text cannot pose as another entry
// in a listing.
func oneLine(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return ' '
	}, text)
}

// failureOf returns the code and the message of err. It omits a message that may contain a secret.
func failureOf(request any, err error) (code, message string) {
	if protocol.CodeOf(err) == "" {
		return string(protocol.CodeInternal), "see the service's log"
	}
	e := protocol.AsError(err)
	if _, isEdit := request.(wire.ConfigEdit); isEdit && e.Code == protocol.CodeInvalidArgs {
		return string(e.Code), "invalid configuration" // the message quotes the rejected value
	}
	return string(e.Code), redact.Text(e.Message)
}

func store(ctx context.Context, nc *nats.Conn, e *wire.AuditLogEntry) error {
	body, err := truncateAndEncode(e)
	if err != nil {
		return err
	}
	js, err := jetstream.New(nc)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, retryPeriod)
	defer cancel()
	id := jetstream.WithMsgID(nuid.Next()) // a failed attempt may have stored the entry
	for {
		attempt, endAttempt := context.WithTimeout(context.WithoutCancel(ctx), attemptTimeout)
		_, err := js.Publish(attempt, subjectPrefix+e.Actor, body, id, jetstream.WithRetryAttempts(0))
		endAttempt()
		// The name of the cluster is unknown while the connection moves to another node.
		if err == nil || nc.ConnectedClusterName() == "" && !nc.IsReconnecting() {
			return err
		}
		select {
		case <-time.After(retryDelay):
		case <-ctx.Done():
			return err
		}
	}
}

// truncateAndEncode shortens the texts in e until its JSON form fits into maxEntryBytes.
func truncateAndEncode(e *wire.AuditLogEntry) ([]byte, error) {
	for limit := maxEntryBytes; ; limit /= 2 {
		e.SelfReported, e.Target, e.Detail = truncate(e.SelfReported, limit), truncate(e.Target, limit), truncate(e.Detail, limit)
		if body, err := json.Marshal(e); err != nil || len(body) <= maxEntryBytes || limit == 0 {
			return body, err
		}
	}
}

func truncate(text string, maxBytes int) string {
	if len(text) <= maxBytes {
		return text
	}
	return strings.ToValidUTF8(text[:maxBytes], "") + "..."
}
