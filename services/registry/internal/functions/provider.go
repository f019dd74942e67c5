// Package functions serves the built-in functions that manage queues and describe the mesh.
package functions

import (
	"context"
	"errors"
	"log/slog"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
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
	workers func(context.Context) ([]wire.Worker, error)
	log     *slog.Logger
}

// New returns a provider. The workers function must return the registered workers.
func New(nc *nats.Conn, c Config, workers func(context.Context) ([]wire.Worker, error), log *slog.Logger) *Provider {
	return &Provider{nc: nc, config: c, workers: workers, log: log}
}

// Serve serves the built-in functions, except those that the routers serve.
func (p *Provider) Serve(service *mesh.Service) error {
	return errors.Join(
		respond(service, allNamespaces, clientwire.FunctionDefine, p.defineQueue),
		respond(service, allNamespaces, clientwire.FunctionRedrive, p.redriveTarget),
		respond(service, allNamespaces, clientwire.FunctionRedriveMessage, p.redriveMessage),
		respond(service, allNamespaces, clientwire.FunctionDiscardMessage, p.discardMessage),
		respond(service, protocol.DefaultNamespace, clientwire.FunctionListTopics, p.listTopics),
		respond(service, protocol.DefaultNamespace, clientwire.FunctionTopicStats, p.topicStats),
		respond(service, protocol.DefaultNamespace, clientwire.FunctionDLQTopics, p.deadTopics),
		respond(service, protocol.DefaultNamespace, clientwire.FunctionDLQMessages, p.deadMessages),
		respond(service, protocol.DefaultNamespace, clientwire.FunctionFunctionsInfo, p.functionInfo),
		respond(service, protocol.DefaultNamespace, clientwire.FunctionWorkersList, p.workersList),
		p.refusePrivate(service),
	)
}

// allNamespaces is the subject token that matches every namespace.
const allNamespaces = "*"

// respond serves a function in one namespace or in allNamespaces.
func respond[Q, R any](service *mesh.Service, namespace, id string, h func(context.Context, Q) (R, error)) error {
	return mesh.FunctionEndpoint(service, endpointName(id), namespace, id, h)
}

// endpointName converts a function id to a valid NATS micro endpoint name.
func endpointName(id string) string { return strings.ReplaceAll(id, "::", "-") }

// privateFunctions maps each function that cannot be called to a hint for the caller.
var privateFunctions = map[string]string{
	protocol.FunctionOnMessage:        "publish to the topic to reach its observers",
	clientwire.FunctionOnEngineChange: "observe " + clientwire.FeedFunctions + " or " + clientwire.FeedWorkers + " to receive change events",
	clientwire.FeedFunctions:          "observe it to receive change events",
	clientwire.FeedWorkers:            "observe it to receive change events",
}

// refusePrivate responds to calls of private functions with FORBIDDEN.
func (p *Provider) refusePrivate(service *mesh.Service) error {
	errs := make([]error, 0, len(privateFunctions))
	for id, instead := range privateFunctions {
		refusal := mesh.ErrorReply(protocol.Errorf(protocol.CodeForbidden, "%s is private to the mesh: %s", id, instead))
		_, err := service.Raw(endpointName(id), clientwire.FunctionSubject(allNamespaces, id), mesh.QueueGroup, func(m *nats.Msg) {
			if err := m.RespondMsg(refusal); err != nil {
				p.log.Debug("failed to send error reply", "function", id, "error", err)
			}
		})
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
