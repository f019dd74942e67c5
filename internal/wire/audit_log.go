package wire

import "time"

// AuditLogRequest lists audit log entries, newest first. An entry must match every filter that is set.
type AuditLogRequest struct {
	// User selects the entries whose Actor is this user, or LocalUser.
	User string `json:"user,omitempty"`
	// Action selects one action, such as "dlq.redrive", or a group of actions, such as "dlq".
	Action string `json:"action,omitempty"`
	// Since excludes entries older than this time.
	Since time.Time `json:"since,omitzero"`
	// Before is AuditLogPage.Next from the previous page.
	Before uint64 `json:"before,omitempty"`
	Limit  int    `json:"limit,omitempty"` // default 50, at most MaxAuditLogPage
}

// MaxAuditLogPage is the maximum AuditLogRequest.Limit.
const MaxAuditLogPage = 500

// AuditLogPage is the reply to AuditLogRequest. Next is 0 on the last page.
type AuditLogPage struct {
	Entries []AuditLogEntry `json:"entries"`
	Next    uint64          `json:"next,omitempty"`
}

// AuditLogEntry records one request for an administrative change, whether or not it succeeded. It
// contains no secret, payload or configuration value. Long texts are truncated.
type AuditLogEntry struct {
	// Sequence increases with each entry.
	Sequence uint64    `json:"sequence,omitempty"`
	At       time.Time `json:"at,omitzero"` // when the request finished
	// Actor is the authenticated user, or LocalUser if the request named no user.
	Actor string `json:"actor"`
	// SelfReported is the unverified name that the requester gave. It is set only if Actor is LocalUser.
	SelfReported string `json:"self_reported,omitempty"`
	Action       string `json:"action"` // for example "dlq.redrive"
	// Target lists what the request selected as key=value pairs, for example "queue=mail purge=true".
	Target string `json:"target"`
	// Result is AuditLogOK or the error's code. A request that failed may have been applied in part.
	Result string `json:"result"`
	// Detail is the outcome as key=value pairs, for example "count=3", or the error's message.
	Detail string `json:"detail,omitempty"`
}

// AuditLogOK is the AuditLogEntry.Result of a request that succeeded.
const AuditLogOK = "ok"
