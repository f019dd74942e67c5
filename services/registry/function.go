package registry

import (
	"context"
	"encoding/json"
	"errors"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// serveBuiltinFunctions serves the built-in functions, except those that the routers serve.
func (s *Service) serveBuiltinFunctions() error {
	return errors.Join(
		serveInAllNamespaces(s, protocol.FunctionDefine, s.defineQueue),
		serveInAllNamespaces(s, protocol.FunctionRedrive, s.redriveTarget),
		serveInAllNamespaces(s, protocol.FunctionRedriveMessage, s.redriveMessage),
		serveInAllNamespaces(s, protocol.FunctionDiscardMessage, s.discardMessage),
		serveInDefaultNamespace(s, protocol.FunctionListTopics, s.listTopics),
		serveInDefaultNamespace(s, protocol.FunctionTopicStats, s.topicStats),
		serveInDefaultNamespace(s, protocol.FunctionDLQTopics, s.deadTopics),
		serveInDefaultNamespace(s, protocol.FunctionDLQMessages, s.deadMessages),
		serveInDefaultNamespace(s, protocol.FunctionFunctionsInfo, s.functionInfo),
		serveInDefaultNamespace(s, protocol.FunctionWorkersList, s.workersList),
		s.refusePrivate(),
	)
}

// serveInAllNamespaces serves a function in every namespace.
func serveInAllNamespaces[Q, R any](s *Service, id string, h func(context.Context, Q) (R, error)) error {
	return serveFunction(s, "*", id, h)
}

// serveInDefaultNamespace serves a function in the default namespace only.
func serveInDefaultNamespace[Q, R any](s *Service, id string, h func(context.Context, Q) (R, error)) error {
	return serveFunction(s, protocol.DefaultNamespace, id, h)
}

func serveFunction[Q, R any](s *Service, namespace, id string, h func(context.Context, Q) (R, error)) error {
	return mesh.Endpoint(s.mesh, endpointName(id), protocol.FunctionSubject(namespace, id), func(ctx context.Context, input json.RawMessage) (r R, err error) {
		var q Q
		if err := mesh.ReadInput(id, input, &q); err != nil {
			return r, err
		}
		return h(ctx, q)
	})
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
func (s *Service) refusePrivate() error {
	errs := make([]error, 0, len(privateFunctions))
	for id, instead := range privateFunctions {
		refusal := mesh.ErrorReply(protocol.Errorf(protocol.CodeForbidden, "%s is private to the mesh: %s", id, instead))
		_, err := s.mesh.Raw(endpointName(id), protocol.FunctionSubject("*", id), mesh.QueueGroup, func(m *nats.Msg) {
			if err := m.RespondMsg(refusal); err != nil {
				s.log.Debug("failed to send error reply", "function", id, "error", err)
			}
		})
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
