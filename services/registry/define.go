package registry

import (
	"context"
	"strings"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// define sets the options of any kind of queue. Named queues belong to the configuration. The options of other queues
// are stored with those that their subscribers have set.
func (s *Service) define(ctx context.Context, q protocol.DefineRequest) (protocol.DefineReply, error) {
	if q.Application != "" {
		user, err := s.accounts.Store.Sender(ctx, wire.RoleProducer)
		if err != nil {
			return protocol.DefineReply{}, err
		}
		return s.declared.Define(ctx, q, user)
	}
	name, isNamed := strings.CutPrefix(q.Queue, scope.JobsPrefix)
	if isNamed || q.Config != nil || !strings.ContainsAny(name, "/:") {
		q.Queue = name
		return s.config.Define(ctx, q)
	}
	queue, err := admin.DefinableName(q.Queue)
	if err == nil {
		err = s.authorizeDefine(ctx, queue)
	}
	if err != nil {
		return protocol.DefineReply{}, err
	}
	return s.workers.Define(ctx, queue, q.Options)
}

// authorizeDefine returns an error unless the sender may set the options of a route or an observer's queue. It needs an
// operator, because such a queue counts toward no limit of a worker.
func (s *Service) authorizeDefine(ctx context.Context, queue string) error {
	if _, err := s.accounts.Store.Sender(ctx, wire.RoleOperator); err != nil {
		return err
	}
	if subscriber, ok := scope.ParseSubscriber(queue); ok {
		if subscriber.Kind == scope.KindListener {
			return protocol.Errorf(protocol.CodeInvalidArgs, "%s belongs to a listener, which stores no options: set them when subscribing", queue)
		}
		return scope.CheckReserved(subscriber.Topic)
	}
	execution, _, _ := strings.Cut(strings.TrimPrefix(queue, scope.QueuePrefix), "/")
	if err := scope.CheckReserved(execution); err != nil || execution == scope.AllExecutions {
		return err
	}
	status, err := admin.ExecutionStatus(ctx, s.conn, execution, clientwire.ExecutionStatusRequest{})
	if status.State == protocol.ExecutionSucceeded || status.State == protocol.ExecutionCancelled {
		return protocol.Errorf(protocol.CodeExecutionClosed, "execution %s has the state %s and no queues: use another execution id", execution, status.State)
	}
	if protocol.CodeOf(err) == protocol.CodeNotFound {
		return nil
	}
	return err
}
