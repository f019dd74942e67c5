package httpapi

import (
	"cmp"
	"context"
	"net/http"
	"path"
	"reflect"
	"strings"
	"sync"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"
	"github.com/nats-io/nats.go"
	"golang.org/x/sync/singleflight"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/gateway/diagnose"
	"github.com/waybill-mq/waybill/services/gateway/internal/metrics"
)

// apiPrefix is the path prefix of every API operation.
const apiPrefix = "/api/v1"

// tagMesh is the OpenAPI tag for operations on the mesh as a whole.
const tagMesh = "mesh"

// operationTimeout limits an operation, including its requests to other services.
const operationTimeout = 30 * time.Second

// publishAPI handles the operations that send messages and call functions.
type publishAPI struct {
	nc         *nats.Conn
	client     *client.Client
	maxPayload int64
	tracing    bool
	calls      callCounts
}

// queueAPI handles the operations on queues and stored messages.
type queueAPI struct{ nc *nats.Conn }

// workerAPI handles the operations on workers and their subscriptions, observers (durable topic
// subscribers) and functions.
type workerAPI struct{ nc *nats.Conn }

// meshAPI handles the operations on the mesh as a whole.
type meshAPI struct {
	nc         *nats.Conn
	monitor    *diagnose.Monitor
	reconciler *metrics.Reconciler

	readyChecks singleflight.Group
	instances   admin.Poller
}

// addAPI registers every operation on mux, along with /readyz, /openapi.json, /openapi.yaml
// and /docs/.
func addAPI(mux *http.ServeMux, o Options, g *guard) {
	replaceErrors()
	config := huma.DefaultConfig("Waybill", o.Version)
	config.Info.Description = "Publish messages and administer a Waybill mesh. Errors are RFC 9457 problem details that include a Waybill error code."
	config.OpenAPIPath, config.DocsPath, config.SchemasPath = "", "", ""
	config.Servers = []*huma.Server{{URL: "."}} // relative to the document, which may be under a path prefix
	config.CreateHooks = nil                    // omit schema links from responses
	config.RejectUnknownQueryParameters = true
	config.Components.Schemas.RegisterTypeAlias(reflect.TypeFor[protocol.Optional[bool]](), reflect.TypeFor[bool]())
	config.Components.Schemas.RegisterTypeAlias(reflect.TypeFor[protocol.Optional[int64]](), reflect.TypeFor[int64]())
	api := humago.New(mux, config)
	requireRoles(api, o.Users != nil)
	api.UseMiddleware(refuseIgnoredHeaders(api), refuseIgnoredBody(api), parseParameters(api))
	api.UseMiddleware(requireNATS(api, g.isConnected), limitBodies(quota.BodyBudget(quota.MemoryLimit())), admitRequests(api))

	nc := o.Conn
	publish := &publishAPI{nc: o.Conn, client: o.Client, maxPayload: o.Conn.MaxPayload(), tracing: o.Tracing}
	queues, workers, executions := &queueAPI{nc}, &workerAPI{nc}, executionAPI{nc, o.onShutdown}
	system := &meshAPI{nc: o.Conn, monitor: o.Monitor, reconciler: o.Reconciler}
	for _, register := range []func(huma.API){
		publish.registerMessages, publish.registerBatch, publish.registerEnqueue, publish.registerCall,
		queues.registerQueues, queues.registerQueueControls, queues.registerJobs,
		queues.registerDeadLetters, queues.registerDelayed, queues.registerHistory, queues.registerEdit,
		executions.register, executions.registerStarts,
		handleAPI{nc, o.onShutdown}.register,
		workers.registerWorkers, workers.registerObservers, workers.registerFunctions,
		system.register,
	} {
		register(api)
	}
	registerWebhooks(api, nc)
	registerTasks(api, nc)
	registerSchedules(api, nc)
	addSpecification(mux, api.OpenAPI())

	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, r *http.Request) {
		readiness := system.readiness(r.Context())
		if o.NodeUnreadyReason != nil {
			readiness = readiness.ofNode(o.Instance).withReason(o.NodeUnreadyReason())
		}
		if o.Leaving.Load() {
			readiness = readiness.withReason("the gateway is shutting down")
		}
		readyz(w, r, readiness, g.isViewer(r))
	})
	addDocs(mux)
}

// addSpecification serves the OpenAPI document as JSON and YAML, in versions 3.1 and 3.0. Each form is
// rendered once, on first use. Huma's own handlers are not safe for concurrent first requests.
func addSpecification(mux *http.ServeMux, spec *huma.OpenAPI) {
	for name, render := range map[string]func() ([]byte, error){
		"openapi.json": spec.MarshalJSON, "openapi-3.0.json": spec.Downgrade,
		"openapi.yaml": spec.YAML, "openapi-3.0.yaml": spec.DowngradeYAML,
	} {
		document := sync.OnceValues(render)
		mux.HandleFunc("GET /"+name, func(w http.ResponseWriter, _ *http.Request) {
			body, err := document()
			if err != nil {
				http.Error(w, "failed to render the OpenAPI document: "+err.Error(), http.StatusInternalServerError)
				return
			}
			w.Header().Set("Content-Type", "application/openapi+"+strings.TrimPrefix(path.Ext(name), "."))
			_, _ = w.Write(body) // fails only if the client has disconnected
		})
	}
}

// allowedWhileDisconnected lists the operations that handle a NATS outage themselves. Publishes and
// function calls wait for the reconnect. The diagnostic and readiness operations report the outage.
var allowedWhileDisconnected = map[string]bool{
	"publish-to-queue": true, "publish-to-topic": true, "publish-batch": true, "enqueue-job": true, "call-function": true,
	"mq-diagnostic": true, "ready": true,
}

// requireNATS returns middleware that fails operations while NATS is disconnected,
// instead of letting them time out.
func requireNATS(api huma.API, isConnected connectionCheck) func(huma.Context, func(huma.Context)) {
	unavailable := problemOf(protocol.Errorf(protocol.CodeUnavailable, "NATS is unreachable: check that it is running; the gateway reconnects automatically"))
	return func(ctx huma.Context, next func(huma.Context)) {
		if allowedWhileDisconnected[ctx.Operation().OperationID] || isConnected(ctx.Context()) {
			next(ctx)
			return
		}
		// The write fails only if the client has disconnected.
		_ = huma.WriteErr(api, ctx, unavailable.Status, unavailable.Detail, unavailable)
	}
}

// addOperation registers an operation under apiPrefix, applies operationTimeout and converts its
// errors to problem details. role is the least role with access, and must match the access.Rule of
// the equivalent NATS request. Producers and workers can be restricted, so an operation for those
// roles must pass every name in the request to checkName.
func addOperation[I, O any](api huma.API, role wire.Role, op huma.Operation, do func(context.Context, *I) (*O, error)) {
	op.Path = apiPrefix + op.Path
	op.Extensions = map[string]any{roleExtension: role}
	if isPerApplication(&op) {
		op.Extensions[applicationExtension] = true
	}
	if op.Responses == nil {
		op.Responses = map[string]*huma.Response{}
	}
	op.Responses["default"] = &huma.Response{
		Description: "An error, identified by its code.",
		Content:     map[string]*huma.MediaType{problemJSON: {Schema: api.OpenAPI().Components.Schemas.Schema(reflect.TypeFor[Problem](), true, "")}},
	}
	if op.Metadata == nil {
		op.Metadata = map[string]any{}
	}
	op.Metadata[inputMetadata] = reflect.TypeFor[I]()
	huma.Register(payloadSkippingAPI{api, reflect.TypeFor[I]()}, op, func(ctx context.Context, in *I) (*O, error) {
		ctx, cancel := context.WithTimeout(mesh.WithResponderWait(ctx, failoverWait), operationTimeout)
		defer cancel()
		if err := revocationOf(ctx); err != nil { // reading the body can take long
			return nil, problemOf(err)
		}
		out, err := do(ctx, in)
		if err = cmp.Or(revocationOf(ctx), err); err != nil {
			return nil, problemOf(err)
		}
		return out, nil
	})
	if _, isRaw := reflect.TypeFor[I]().FieldByName("RawBody"); isRaw {
		api.OpenAPI().Paths[op.Path].Post.RequestBody.Required = false // a payload or a function's input may be empty
	}
}

// addCall registers an operation that sends one request to a service, and requires the role of that request.
func addCall[I, Q, R any](api huma.API, nc *nats.Conn, call wire.Operation[Q, R], op huma.Operation, request func(*I) Q) {
	op.Metadata = metadataOf(call.OperationInfo)
	addOperation(api, call.Role, op, func(ctx context.Context, in *I) (*response[R], error) {
		return respond(mesh.Call(ctx, nc, call, request(in)))
	})
}

// response wraps the body of an operation's response.
type response[T any] struct{ Body T }

// respond wraps value in a response, or returns err if it is not nil.
func respond[T any](value T, err error) (*response[T], error) {
	if err != nil {
		return nil, err
	}
	return &response[T]{value}, nil
}

// withProblemErrors serves next and reports unknown paths and methods as problem details. It
// responds to OPTIONS with the methods that a path allows.
func withProblemErrors(next *http.ServeMux) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !isCleanPath(r.URL.EscapedPath()) {
			WriteError(w, pathNotFoundError(r))
			return
		}
		h, pattern := next.Handler(r)
		if pattern != "" {
			next.ServeHTTP(w, r)
			return
		}
		recorder := headerRecorder{}
		h.ServeHTTP(recorder, r)
		allow := recorder.Header().Get("Allow")
		switch {
		case allow == "":
			WriteError(w, pathNotFoundError(r))
		case r.Method == http.MethodOptions:
			w.Header().Set("Allow", allow)
			w.WriteHeader(http.StatusNoContent)
		default:
			w.Header().Set("Allow", allow)
			p := problemOf(protocol.Errorf(protocol.CodeInvalidArgs, "%s does not allow method %s (allowed: %s)", r.URL.Path, r.Method, allow))
			p.Status, p.Title = http.StatusMethodNotAllowed, http.StatusText(http.StatusMethodNotAllowed)
			writeProblem(w, p)
		}
	})
}

func pathNotFoundError(r *http.Request) error {
	return protocol.Errorf(protocol.CodeNotFound, "path %s not found: see /openapi.json or /docs/", r.URL.Path)
}

// isCleanPath reports whether p is canonical, so that the mux would not redirect it.
func isCleanPath(p string) bool { return p == "/" || path.Clean(p) == strings.TrimSuffix(p, "/") }

// headerRecorder is an http.ResponseWriter that keeps only the headers.
type headerRecorder http.Header

func (a headerRecorder) Header() http.Header { return http.Header(a) }

func (a headerRecorder) Write(b []byte) (int, error) { return len(b), nil }

func (a headerRecorder) WriteHeader(int) {}
