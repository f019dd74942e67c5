package clientwire

import (
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Subject prefixes that carry a user's name. NATS permissions confine each user to the subjects
// with its own name, so a service can trust the name without seeing the user's credentials.
const (
	// SubjectUser is followed by <user> and then by the part of another subject that follows Prefix.
	// See UserSubject.
	SubjectUser = Prefix + "user."
	// InboxPrefix, directly followed by <user>, is the first token of the reply subject of a user's
	// requests to services. Only services can publish to it.
	InboxPrefix = "_INBOX_"
	// CallPrefix is followed by <user>.<random token> in the reply subject of a call to a function
	// that a worker serves. Every worker can publish to it, so the token must be unguessable.
	CallPrefix = "_CALL."
)

// UserSubject returns the form of subject that an authenticated user must use, for example
// wb.v1.user.alice.registry.register. It returns subject itself if user is empty or LocalUser.
func UserSubject(user, subject string) string {
	if user == "" || user == protocol.LocalUser {
		return subject
	}
	return SubjectUser + user + "." + strings.TrimPrefix(subject, Prefix)
}

// StopSubject returns the subject on which a single node announces its planned stop to a user's clients. A client then
// holds back its function calls and their replies until it has reconnected, and confirms that by unsubscribing.
func StopSubject(user string) string {
	if user == "" || user == protocol.LocalUser {
		return "_INBOX.stopping"
	}
	return InboxPrefix + user + ".stopping"
}

// UserOfInbox returns the user that owns an inbox or inbox prefix such as _INBOX_alice.x, or "" if
// the inbox does not start with InboxPrefix.
func UserOfInbox(inbox string) string {
	rest, ok := strings.CutPrefix(inbox, InboxPrefix)
	if !ok {
		return ""
	}
	user, _, _ := strings.Cut(rest, ".")
	return user
}

// QualifyWorker returns the id under which the mesh knows a user's worker: <user>/<id>, or id
// itself if user is empty or LocalUser. Workers send only the unqualified id, so they cannot refer
// to another user's worker.
func QualifyWorker(user, id string) string {
	if user == "" || user == protocol.LocalUser {
		return id
	}
	return user + "/" + id
}

// SplitWorker reverses QualifyWorker. The user is LocalUser if qualified names none.
func SplitWorker(qualified string) (user, id string) {
	user, id, found := strings.Cut(qualified, "/")
	if !found {
		return protocol.LocalUser, qualified
	}
	return user, id
}
