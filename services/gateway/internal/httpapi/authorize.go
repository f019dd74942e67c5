package httpapi

import (
	"cmp"
	"context"
	"fmt"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Roles that operations require.
const (
	producer    = wire.RoleProducer
	viewer      = wire.RoleViewer
	metricsRole = wire.RoleMetrics
	operator    = wire.RoleOperator
	// perFunction means that the role depends on the function named in the operation's path.
	perFunction wire.Role = "per-function"
	// anyRole means that producers and viewers both have access, and therefore all other roles except metrics.
	anyRole wire.Role = "any"
)

const (
	// roleExtension is the OpenAPI extension that holds the least role with access to an operation.
	roleExtension = "x-required-role"
	// applicationExtension is the OpenAPI extension that marks the operations for restricted operators.
	applicationExtension = "x-per-application"
	// bearerScheme is the name of the OpenAPI security scheme.
	bearerScheme = "bearer"
)

type callerKey struct{}

// callerOf returns the authenticated user of a request, or nil if the gateway does not authenticate.
func callerOf(ctx context.Context) *wire.User {
	user, _ := ctx.Value(callerKey{}).(*wire.User)
	return user
}

// requireRoles makes the registration of an operation without a valid role panic. If auth is set, it
// also enforces each operation's role before the request body is read. It must be called before any
// operation is registered.
func requireRoles(api huma.API, auth bool) {
	doc := api.OpenAPI()
	doc.Components.SecuritySchemes = map[string]*huma.SecurityScheme{bearerScheme: {
		Type: "http", Scheme: "bearer",
		Description: "A user's token from `waybill user add`. Only a gateway with authentication accepts it. Each operation names its role in `" + roleExtension + "`.",
	}}
	doc.OnAddOperation = append(doc.OnAddOperation, func(_ *huma.OpenAPI, op *huma.Operation) {
		if role := roleOf(op); role != perFunction && role != anyRole && !access.Includes(wire.RoleAdmin, role) {
			panic(fmt.Sprintf("operation %s has the invalid role %q: register it with addOperation and a user role", op.OperationID, role))
		}
	})
	if !auth {
		return
	}
	doc.Security = []map[string][]string{{bearerScheme: {}}}
	api.UseMiddleware(func(ctx huma.Context, next func(huma.Context)) {
		if p := problemOf(authorize(ctx)); p != nil {
			_ = huma.WriteErr(api, ctx, p.Status, p.Detail, p) // fails only if the client has disconnected
			return
		}
		next(ctx)
	})
}

func roleOf(op *huma.Operation) wire.Role {
	role, _ := op.Extensions[roleExtension].(wire.Role)
	return role
}

// perApplication returns the metadata that opens an operation to restricted operators. Its handler must use no data
// except the replies of operations with wire.OperationInfo.PerApplication, which the services confine.
func perApplication() map[string]any { return map[string]any{applicationExtension: true} }

// metadataOf returns the metadata of an operation that only requests call.
func metadataOf(call wire.OperationInfo) map[string]any {
	return map[string]any{applicationExtension: call.PerApplication}
}

func isPerApplication(op *huma.Operation) bool { return op.Metadata[applicationExtension] == true }

// authorize returns an error unless the request has a user that may perform its operation.
func authorize(ctx huma.Context) error {
	user, role := callerOf(ctx.Context()), roleOf(ctx.Operation())
	switch {
	case user == nil:
		return protocol.Errorf(protocol.CodeInternal, "the request reached operation %s without authentication", ctx.Operation().OperationID)
	case role == anyRole:
		return access.Rule{Role: producer, Viewers: true}.Check(user)
	case role == perFunction:
		return checkCall(user, clientwire.FunctionSpec{Namespace: ctx.Param("namespace"), ID: ctx.Param("function")})
	default:
		return access.Rule{Role: role, PerApplication: isPerApplication(ctx.Operation())}.Check(user)
	}
}

// requireRole returns a handler that refuses authenticated users whose role does not include role.
func requireRole(role wire.Role, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if user := callerOf(r.Context()); user != nil {
			if err := access.CheckRole(user, role); err != nil {
				WriteError(w, err)
				return
			}
		}
		next.ServeHTTP(w, r)
	})
}

// checkCall returns FORBIDDEN unless the user could call the function over NATS. The gateway's own
// connection may call every function.
func checkCall(user *wire.User, f clientwire.FunctionSpec) error {
	if err := cmp.Or(scope.CheckNamespace(f.Namespace), scope.CheckFunction(f.ID)); err != nil {
		return err
	}
	if !f.IsReserved() {
		return cmp.Or(access.CheckRole(user, producer), access.CheckName(user, access.Namespace, f.Namespace))
	}
	subject := clientwire.FunctionSubject(f.Namespace, f.ID)
	rule, ok := access.RuleFor(subject)
	if !ok {
		return protocol.Errorf(protocol.CodeForbidden, "%s is private to the mesh and cannot be called", f.ID)
	}
	if err := access.CheckRole(user, rule.Role); err != nil {
		return err
	}
	if !access.PermissionsOf(user).Publish.Allows(clientwire.UserSubject(user.Name, subject)) {
		return protocol.Errorf(protocol.CodeForbidden, "user %s is restricted and may not call the built-in function %s: publish to the topic or named queue directly", user.Name, f.ID)
	}
	return nil
}

// checkName returns FORBIDDEN if the request's user is restricted to other names of the given kind.
// It checks a topic in the form that the SDK publishes to, without the optional prefix.
func checkName(ctx context.Context, kind access.Kind, name string) error {
	user := callerOf(ctx)
	if user == nil || user.Restrictions.IsZero() {
		return nil
	}
	if kind == access.Topic {
		var err error
		if name, err = scope.Topic(name); err != nil {
			return err
		}
	}
	return access.CheckName(user, kind, name)
}

// checkQueue returns FORBIDDEN unless the request's user may use a queue, given its full name.
func checkQueue(ctx context.Context, queue string) error {
	kind, name := access.RestrictionOf(queue)
	return checkName(ctx, kind, name)
}

// publisherOf returns the publisher name with which the routers attribute a publish to the request's user, and apply its
// restrictions. Only an execution's shard knows its owner.
func publisherOf(ctx context.Context) string {
	if user := callerOf(ctx); user != nil && !user.Restrictions.IsZero() {
		return users.DelegatedPrefix + user.Name
	}
	return mesh.UserOf(ctx)
}

// checkDefineInput returns FORBIDDEN if the input of clientwire.FunctionDefine names a queue that the
// request's user may not define.
func checkDefineInput(ctx context.Context, input []byte) error {
	var q protocol.DefineRequest
	if err := mesh.ReadInput(clientwire.FunctionDefine, input, &q); err != nil {
		return err
	}
	if user := callerOf(ctx); user != nil {
		return access.CheckJobs(user, q.Queue)
	}
	return nil
}
