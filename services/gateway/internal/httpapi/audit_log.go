package httpapi

import (
	"net/http"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/wire"
)

type auditLogInput struct {
	User   string    `query:"user" maxLength:"64" doc:"Filter by the user that made the change."`
	Action string    `query:"action" maxLength:"64" doc:"Filter by action, such as dlq.redrive, or by a group of actions, such as dlq."`
	Since  time.Time `query:"since" doc:"Exclude entries older than this RFC 3339 time."`
	Before uint64    `query:"before" doc:"The next field of the previous page."`
	Limit  int       `query:"limit" minimum:"1" maximum:"500" default:"50" doc:"Maximum number of results."`
}

func (s *meshAPI) registerAuditLog(api huma.API) {
	addCall(api, s.nc, wire.OpAuditLog, huma.Operation{
		OperationID: "list-audit-log", Method: http.MethodGet, Path: "/audit", Tags: []string{tagMesh},
		Summary: "List administrative changes, newest first",
	}, func(in *auditLogInput) wire.AuditLogRequest {
		return wire.AuditLogRequest(*in)
	})
}
