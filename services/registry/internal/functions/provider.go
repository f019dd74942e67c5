// Package functions serves the built-in functions that manage queues and describe the mesh.
package functions

import (
	"context"
	"errors"
	"log/slog"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry/internal/meshconfig"
)

// Config provides the mesh's configuration.
type Config interface {
	// Load returns the newest stored configuration.
	Load(ctx context.Context) (*meshconfig.State, error)
	// Define creates or updates a named queue.
	Define(ctx context.Context, q protocol.DefineRequest) (protocol.DefineReply, error)
}

// Provider implements the built-in functions. It has no state of its own.
type Provider struct {
	nc      *nats.Conn
	config  Config
	workers func(context.Context) ([]protocol.Worker, error)
	log     *slog.Logger
}

// New returns a provider. The workers function must return the registered workers.
func New(nc *nats.Conn, c Config, workers func(context.Context) ([]protocol.Worker, error), log *slog.Logger) *Provider {
	return &Provider{nc: nc, config: c, workers: workers, log: log}
}

// Serve serves the built-in functions, except those that the routers serve.
func (p *Provider) Serve(service *mesh.Service) error {
	return errors.Join(
		serveInAllNamespaces(service, protocol.FunctionDefine, p.defineQueue),
		serveInAllNamespaces(service, protocol.FunctionRedrive, p.redriveTarget),
		serveInAllNamespaces(service, protocol.FunctionRedriveMessage, p.redriveMessage),
		serveInAllNamespaces(service, protocol.FunctionDiscardMessage, p.discardMessage),
		serveInDefaultNamespace(service, protocol.FunctionListTopics, p.listTopics),
		serveInDefaultNamespace(service, protocol.FunctionTopicStats, p.topicStats),
		serveInDefaultNamespace(service, protocol.FunctionDLQTopics, p.deadTopics),
		serveInDefaultNamespace(service, protocol.FunctionDLQMessages, p.deadMessages),
		serveInDefaultNamespace(service, protocol.FunctionFunctionsInfo, p.functionInfo),
		serveInDefaultNamespace(service, protocol.FunctionWorkersList, p.workersList),
		p.refusePrivate(service),
	)
}

// serveInAllNamespaces serves a function in every namespace.
func serveInAllNamespaces[Q, R any](service *mesh.Service, id string, h func(context.Context, Q) (R, error)) error {
	return mesh.FunctionEndpoint(service, endpointName(id), "*", id, h)
}

// serveInDefaultNamespace serves a function in the default namespace only.
func serveInDefaultNamespace[Q, R any](service *mesh.Service, id string, h func(context.Context, Q) (R, error)) error {
	return mesh.FunctionEndpoint(service, endpointName(id), protocol.DefaultNamespace, id, h)
}

// endpointName converts a function id to a valid NATS micro endpoint name.
func endpointName(id string) string { return strings.ReplaceAll(id, "::", "-") }

// privateFunctions maps each function that cannot be called to a hint for the caller.
var privateFunctions = map[string]string{
	protocol.FunctionOnMessage:      "publish to the topic to reach its observers",
	protocol.FunctionOnEngineChange: "observe " + protocol.FeedFunctions + " or " + protocol.FeedWorkers + " to receive change events",
	protocol.FeedFunctions:          "observe it to receive change events",
	protocol.FeedWorkers:            "observe it to receive change events",
}

// refusePrivate responds to calls of private functions with FORBIDDEN.
func (p *Provider) refusePrivate(service *mesh.Service) error {
	errs := make([]error, 0, len(privateFunctions))
	for id, instead := range privateFunctions {
		refusal := mesh.ErrorReply(protocol.Errorf(protocol.CodeForbidden, "%s is private to the mesh: %s", id, instead))
		_, err := service.Raw(endpointName(id), protocol.FunctionSubject("*", id), mesh.QueueGroup, func(m *nats.Msg) {
			if err := m.RespondMsg(refusal); err != nil {
				p.log.Debug("failed to send error reply", "function", id, "error", err)
			}
		})
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
