package wire

import (
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Operation declares a request with the body Q and the reply R. The service's endpoint, the callers, the NATS
// permissions, the HTTP API's roles and the audit log all use this one declaration. Q documents the behavior.
type Operation[Q, R any] struct{ OperationInfo }

// OperationInfo is the part of an Operation that does not depend on its types.
type OperationInfo struct {
	Subject string
	// Role is the least role that may send the request.
	Role Role
	// Viewers allows viewers to send the request too, although they do not include Role.
	Viewers bool
	// Action names the operation in the audit log, which records the fields of Q and R that have an audit tag. It is
	// empty if requests are not recorded.
	Action string
	// Idempotent allows a caller to send the request again while it has no reply.
	Idempotent bool
	// Broadcast makes every instance of the service reply, instead of one.
	Broadcast bool
	// PerApplication allows operators that are restricted to applications to send the request, which is Confinable.
	// They may send no other request that needs more than the role worker.
	PerApplication bool
}

var operations []OperationInfo

// Operations returns all operations.
func Operations() []OperationInfo { return slices.Clone(operations) }

func declare[Q, R any](info OperationInfo) Operation[Q, R] {
	operations = append(operations, info)
	return Operation[Q, R]{info}
}

// query declares an operation that changes nothing.
func query[Q, R any](subject string, role Role) Operation[Q, R] {
	return declare[Q, R](OperationInfo{Subject: subject, Role: role, Idempotent: true})
}

// broadcast declares a query to which every instance replies.
func broadcast[Q, R any](subject string, role Role) Operation[Q, R] {
	return declare[Q, R](OperationInfo{Subject: subject, Role: role, Idempotent: true, Broadcast: true})
}

// change declares an operation that the audit log records.
func change[Q, R any](subject string, role Role, action string) Operation[Q, R] {
	return declare[Q, R](OperationInfo{Subject: subject, Role: role, Action: action})
}

// command declares an operation that is neither repeated nor recorded.
func command[Q, R any](subject string, role Role) Operation[Q, R] {
	return change[Q, R](subject, role, "")
}

// perApplication sets PerApplication of the operation that was just declared.
func perApplication[Q, R any, _ interface {
	*Q
	Confinable
}](op Operation[Q, R]) Operation[Q, R] {
	op.PerApplication = true
	operations[len(operations)-1] = op.OperationInfo
	return op
}

// Operations that every service serves.
var (
	OpReady   = broadcast[protocol.Empty, Ready](clientwire.Prefix+"ready", RoleViewer)
	OpStats   = broadcast[protocol.Empty, Stats](clientwire.Prefix+"stats", RoleViewer)
	OpStorage = broadcast[StorageRequest, Storage](clientwire.Prefix+"storage", RoleViewer)
)

// Operations of the registry. A schedule may have any destination, so restricted users cannot add one.
var (
	OpClusterRemove   = change[NodeRemoveRequest, protocol.Empty](clientwire.Prefix+"cluster.remove", RoleAdmin, "cluster.remove")
	OpClusterStatus   = broadcast[protocol.Empty, ClusterStatus](clientwire.Prefix+"cluster.status", RoleViewer)
	OpClusterVerify   = command[VerifyRequest, VerifyReply](clientwire.Prefix+"cluster.verify", RoleOperator)
	OpAuditLog        = query[AuditLogRequest, AuditLogPage](clientwire.Prefix+"registry.audit", RoleOperator)
	OpConfig          = query[ConfigRequest, StoredConfig](clientwire.Prefix+"registry.config", RoleViewer)
	OpConfigEdit      = change[ConfigEdit, ConfigEditReply](clientwire.Prefix+"registry.config.change", RoleAdmin, "config.change")
	OpConfigHistory   = query[ConfigHistoryRequest, ConfigHistory](clientwire.Prefix+"registry.config.history", RoleViewer)
	OpDefine          = change[protocol.DefineRequest, protocol.DefineReply](clientwire.SubjectDefine, RoleProducer, "queue.define")
	OpDefinitions     = perApplication(query[DefinitionsRequest, DefinitionsPage](clientwire.Prefix+"registry.definitions", RoleViewer))
	OpDeregister      = command[clientwire.DeregisterRequest, protocol.Empty](clientwire.SubjectDeregister, RoleWorker)
	OpForgetOptions   = command[ForgetOptionsRequest, protocol.Empty](clientwire.Prefix+"registry.options.forget", RoleService)
	OpFunctions       = query[FunctionsRequest, FunctionsPage](clientwire.Prefix+"registry.functions", RoleViewer)
	OpObserverExpire  = change[ObserverExpireRequest, ObserverExpireReply](clientwire.Prefix+"registry.observer.expire", RoleOperator, "observer.expire")
	OpObserverRemove  = change[ObserverRemoveRequest, ObserverRemoveReply](clientwire.Prefix+"registry.observer.remove", RoleOperator, "observer.remove")
	OpObservers       = query[ObserversRequest, ObserversPage](clientwire.Prefix+"registry.observers", RoleViewer)
	OpPolicy          = perApplication(query[PolicyRequest, protocol.QueueOptions](clientwire.Prefix+"registry.policy", RoleViewer))
	OpQueueOptions    = perApplication(query[OptionsRequest, OptionsReport](clientwire.Prefix+"registry.queue.options", RoleViewer))
	OpQueueRemove     = change[QueueRemoveRequest, QueueRemoveReply](clientwire.Prefix+"registry.queue.remove", RoleOperator, "queue.remove")
	OpRegister        = command[clientwire.RegisterRequest, clientwire.RegisterReply](clientwire.SubjectRegister, RoleWorker)
	OpScheduleAdd     = change[ScheduleAddRequest, ScheduleAddReply](clientwire.Prefix+"registry.schedule.add", RoleOperator, "schedule.add")
	OpScheduleRemove  = change[ScheduleRemoveRequest, protocol.Empty](clientwire.Prefix+"registry.schedule.remove", RoleOperator, "schedule.remove")
	OpSchedules       = query[SchedulesRequest, SchedulesPage](clientwire.Prefix+"registry.schedules", RoleViewer)
	OpSubscription    = query[SubscriptionsRequest, SubscriptionsPage](clientwire.Prefix+"registry.subscriptions", RoleViewer)
	OpUserAdd         = change[UserAddRequest, User](clientwire.Prefix+"registry.user.add", RoleAdmin, "user.add")
	OpUserLimits      = change[UserLimitsRequest, User](clientwire.Prefix+"registry.user.limits", RoleAdmin, "user.limits")
	OpUserRemove      = change[UserRemoveRequest, protocol.Empty](clientwire.Prefix+"registry.user.remove", RoleAdmin, "user.remove")
	OpUserRotate      = change[UserRotateRequest, User](clientwire.Prefix+"registry.user.rotate", RoleAdmin, "user.rotate")
	OpUsers           = query[protocol.Empty, UserList](clientwire.Prefix+"registry.users", RoleAdmin)
	OpWorkers         = query[WorkersRequest, WorkersPage](clientwire.Prefix+"registry.workers", RoleViewer)
	OpUpgradeFinalize = change[FinalizeRequest, FinalizeReply](clientwire.Prefix+"upgrade.finalize", RoleAdmin, "upgrade.finalize")
	OpUpgradeStatus   = query[protocol.Empty, UpgradeStatus](clientwire.Prefix+"upgrade.status", RoleViewer)
)

// Operations of the registry on existing schedules. OpScheduleList is OpSchedules for restricted operators. It has its
// own subject because a registry of 0.4.0 would not confine the request, and would return every payload.
var (
	OpScheduleList    = perApplication(query[SchedulesRequest, SchedulesPage](clientwire.Prefix+"registry.schedule.list", RoleViewer))
	OpSchedulePause   = perApplication(change[ScheduleRequest, SchedulePauseReply](clientwire.Prefix+"registry.schedule.pause", RoleOperator, "schedule.pause"))
	OpScheduleResume  = perApplication(change[ScheduleRequest, SchedulePauseReply](clientwire.Prefix+"registry.schedule.resume", RoleOperator, "schedule.resume"))
	OpScheduleShow    = perApplication(query[ScheduleRequest, Schedule](clientwire.Prefix+"registry.schedule.show", RoleViewer))
	OpScheduleTrigger = perApplication(change[ScheduleTriggerRequest, ScheduleTriggerReply](clientwire.Prefix+"registry.schedule.trigger", RoleOperator, "schedule.trigger"))
)

// Operations of the registry that merge the replies of all shards, so that an SDK needs only one request.
var (
	OpExecutionList = perApplication(query[ExecutionsRequest, clientwire.ExecutionList](clientwire.SubjectExecutionList, RoleViewer))
	OpQueueCounts   = perApplication(query[QueueCountsRequest, clientwire.QueueCounts](clientwire.SubjectQueueCounts, RoleViewer))
)

// Operations of the router.
var (
	OpBrokers     = broadcast[BrokersRequest, BrokersPage](clientwire.Prefix+"router.brokers", RoleViewer)
	OpCancel      = perApplication(change[CancelRequest, CancelReply](clientwire.Prefix+"router.cancel", RoleOperator, "message.cancel"))
	OpExecutions  = perApplication(broadcast[ExecutionsRequest, ExecutionsPage](clientwire.Prefix+"router.executions", RoleViewer))
	OpHeld        = broadcast[HeldRequest, HeldPage](clientwire.Prefix+"router.held", RoleService)
	OpMessages    = perApplication(query[MessagesRequest, MessagesPage](clientwire.Prefix+"router.messages", RoleViewer))
	OpPrepare     = broadcast[Placement, PrepareReply](clientwire.Prefix+"router.prepare", RoleService)
	OpPrune       = perApplication(change[PruneRequest, PruneReply](clientwire.Prefix+"router.executions.prune", RoleOperator, "execution.prune"))
	OpQueuePause  = perApplication(change[QueuePauseRequest, QueuePauseReply](clientwire.SubjectQueuePause, RoleOperator, "queue.pause"))
	OpQueuePeek   = perApplication(query[PeekRequest, PeekPage](clientwire.Prefix+"router.queue.peek", RoleViewer))
	OpQueuePurge  = perApplication(change[QueuePurgeRequest, QueuePurgeReply](clientwire.SubjectQueuePurge, RoleOperator, "queue.purge"))
	OpQueueResume = perApplication(change[QueuePauseRequest, QueuePauseReply](clientwire.SubjectQueueResume, RoleOperator, "queue.resume"))
	OpQueues      = perApplication(broadcast[QueuesRequest, QueuesPage](clientwire.Prefix+"router.queues", RoleViewer))
	OpShardInfo   = broadcast[protocol.Empty, clientwire.ShardInfo](clientwire.SubjectShardInfo, RoleProducer)
)

// Operations of the router on one message, which its producer may request.
var (
	OpMessageCancel = change[clientwire.MessageCancelRequest, protocol.MessageStatus](clientwire.SubjectMessageCancel, RoleProducer, "message.cancel")
	OpMessageStatus = declare[clientwire.MessageStatusRequest, protocol.MessageStatus](OperationInfo{
		Subject: clientwire.SubjectMessageStatus, Role: RoleProducer, Viewers: true, Idempotent: true,
	})
)

// Operations of the retry service.
var (
	OpDelayedCancel  = perApplication(change[DelayedOpRequest, DelayedOpReply](clientwire.Prefix+"retry.cancel", RoleOperator, "delayed.cancel"))
	OpDecide         = query[DecideRequest, DecideReply](clientwire.Prefix+"retry.decide", RoleService)
	OpDelayedList    = perApplication(query[DelayedListRequest, DelayedPage](clientwire.Prefix+"retry.list", RoleViewer))
	OpDelayedQueues  = perApplication(broadcast[QueuesRequest, QueuesPage](clientwire.Prefix+"retry.queues", RoleViewer))
	OpDelayedRelease = perApplication(change[DelayedOpRequest, DelayedOpReply](clientwire.Prefix+"retry.release", RoleOperator, "delayed.release"))
)

// Operations of the dlq service.
var (
	OpDLQCauses   = perApplication(query[DLQCausesRequest, DLQCausesReply](clientwire.Prefix+"dlq.causes", RoleViewer))
	OpDLQDiscard  = perApplication(change[DLQOpRequest, DLQOpReply](clientwire.Prefix+"dlq.discard", RoleOperator, "dlq.discard"))
	OpDLQEdit     = perApplication(change[DLQEditRequest, protocol.DeadLetter](clientwire.Prefix+"dlq.edit", RoleOperator, "dlq.edit"))
	OpDLQList     = perApplication(query[DLQListRequest, DLQPage](clientwire.Prefix+"dlq.list", RoleViewer))
	OpDLQQueues   = perApplication(broadcast[QueuesRequest, QueuesPage](clientwire.Prefix+"dlq.queues", RoleViewer))
	OpDLQRedrive  = perApplication(change[DLQOpRequest, DLQOpReply](clientwire.Prefix+"dlq.redrive", RoleOperator, "dlq.redrive"))
	OpDLQSearch   = perApplication(query[DLQSearchRequest, DLQSearchPage](clientwire.SubjectDeadLetterSearch, RoleViewer))
	OpDLQShow     = perApplication(query[DLQShowRequest, protocol.DeadLetter](clientwire.Prefix+"dlq.show", RoleViewer))
	OpTaskCancel  = perApplication(change[TaskRequest, Task](clientwire.Prefix+"task.cancel", RoleOperator, "task.cancel"))
	OpTasks       = perApplication(query[TasksRequest, TasksPage](clientwire.Prefix+"task.list", RoleViewer))
	OpTaskPause   = perApplication(change[TaskRequest, Task](clientwire.Prefix+"task.pause", RoleOperator, "task.pause"))
	OpTaskResume  = perApplication(change[TaskResumeRequest, Task](clientwire.Prefix+"task.resume", RoleOperator, "task.resume"))
	OpTaskShow    = perApplication(query[TaskRequest, Task](clientwire.Prefix+"task.show", RoleViewer))
	OpTaskDiscard = perApplication(change[TaskStartRequest, Task](clientwire.Prefix+"task.start.discard", RoleOperator, "dlq.discard"))
	OpTaskRedrive = perApplication(change[TaskStartRequest, Task](clientwire.Prefix+"task.start.redrive", RoleOperator, "dlq.redrive"))
)

// Operations of the gateway.
var (
	OpWebhookRemove = change[WebhookRequest, protocol.Empty](clientwire.Prefix+"gateway.webhook.remove", RoleOperator, "webhook.remove")
	OpWebhookRotate = change[WebhookRotateRequest, Webhook](clientwire.Prefix+"gateway.webhook.rotate", RoleOperator, "webhook.rotate")
	OpWebhookSet    = change[WebhookSetRequest, Webhook](clientwire.Prefix+"gateway.webhook.set", RoleOperator, "webhook.set")
	OpWebhookShow   = query[WebhookRequest, Webhook](clientwire.Prefix+"gateway.webhook.show", RoleViewer)
	OpWebhooks      = query[WebhooksRequest, WebhooksPage](clientwire.Prefix+"gateway.webhooks", RoleViewer)
)
