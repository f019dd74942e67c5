package cli

import (
	"cmp"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

type auditCmd struct {
	Actor  string `help:"List only the changes made by this user. The name local selects the changes made without a user." placeholder:"USER"`
	Action string `help:"List only this action, such as dlq.redrive, or this group of actions, such as dlq." placeholder:"ACTION"`
	Since  string `help:"List only changes within this duration, such as 24h, or since this RFC 3339 time." placeholder:"DURATION|TIME"`
	Limit  int    `default:"50" help:"Maximum number of entries to list; 0 lists all. Default 50."`
}

func (c *auditCmd) Run(a *app) error {
	since, err := parseTimeFlag("--since", c.Since, time.Now())
	if err := cmp.Or(err, checkLimit(c.Limit)); err != nil {
		return err
	}
	return requestAndShow(a, longTimeout, admin.AuditLogEntries, wire.AuditLogRequest{User: c.Actor, Action: c.Action, Since: since, Limit: c.Limit}, reportAuditLog)
}

// parseTimeFlag returns the time that a flag such as --since selects, or the zero time if text is empty.
func parseTimeFlag(flag, text string, now time.Time) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	at, err := typed.ParsePastTime(text, now)
	if err != nil {
		return at, protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %.64q: %v", flag, text, err)
	}
	return at, nil
}

func reportAuditLog(a *app, page *wire.AuditLogPage) {
	g := newGrid("TIME", "ACTOR", "ACTION", "TARGET", "RESULT")
	for i := range page.Entries {
		e := &page.Entries[i]
		actor, result := e.Actor, e.Result
		if e.SelfReported != "" {
			actor += " (self-reported: " + e.SelfReported + ")"
		}
		if e.Detail != "" {
			result += ": " + e.Detail
		}
		g.row(e.At.Format(time.RFC3339), printable(actor), printable(e.Action), printable(cmp.Or(e.Target, "-")), printable(result))
	}
	a.printGrid(g, "no audit log entries")
	if page.Next != 0 {
		a.hintf("showing the newest %v; raise --limit to see more", count(len(page.Entries)))
	}
}
