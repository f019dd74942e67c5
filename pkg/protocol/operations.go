package protocol

import "slices"

// Operation declares a request with the body Q and the reply R. The service's endpoint, the callers, the NATS
// permissions, the HTTP API's roles and the audit log all use this one declaration. Q documents the behavior.
type Operation[Q, R any] struct{ OperationInfo }

// OperationInfo is the part of an Operation that does not depend on its types.
type OperationInfo struct {
	Subject string
	// Role is the least role that may send the request.
	Role Role
	// Action names the operation in the audit log, which records the fields of Q and R that have an audit tag. It is
	// empty if requests are not recorded.
	Action string
	// Idempotent allows a caller to send the request again while it has no reply.
	Idempotent bool
	// Broadcast makes every instance of the service reply, instead of one.
	Broadcast bool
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

// Operations that every service serves.
var (
	OpReady   = broadcast[Empty, Ready](Prefix+"ready", RoleViewer)
	OpStats   = broadcast[Empty, Stats](Prefix+"stats", RoleViewer)
	OpStorage = broadcast[StorageRequest, Storage](Prefix+"storage", RoleViewer)
)

// Operations of the registry. A schedule may have any destination, so its role must be one that cannot be restricted.
var (
	OpClusterRemove   = change[NodeRemoveRequest, Empty](Prefix+"cluster.remove", RoleAdmin, "cluster.remove")
	OpClusterStatus   = broadcast[Empty, ClusterStatus](Prefix+"cluster.status", RoleViewer)
	OpClusterVerify   = command[VerifyRequest, VerifyReply](Prefix+"cluster.verify", RoleOperator)
	OpAuditLog        = query[AuditLogRequest, AuditLogPage](Prefix+"registry.audit", RoleOperator)
	OpConfig          = query[ConfigRequest, StoredConfig](Prefix+"registry.config", RoleViewer)
	OpConfigEdit      = change[ConfigEdit, ConfigEditReply](Prefix+"registry.config.change", RoleAdmin, "config.change")
	OpConfigHistory   = query[ConfigHistoryRequest, ConfigHistory](Prefix+"registry.config.history", RoleViewer)
	OpDefine          = change[DefineRequest, DefineReply](SubjectDefine, RoleWorker, "queue.define")
	OpDefinitions     = query[DefinitionsRequest, DefinitionsPage](Prefix+"registry.definitions", RoleViewer)
	OpDeregister      = command[DeregisterRequest, Empty](SubjectDeregister, RoleWorker)
	OpExecutionClose  = change[ExecutionCloseRequest, Execution](Prefix+"registry.execution.close", RoleOperator, "execution.close")
	OpExecutionReopen = change[ExecutionReopenRequest, Empty](Prefix+"registry.execution.reopen", RoleOperator, "execution.reopen")
	OpExecutions      = query[ExecutionsRequest, ExecutionsPage](Prefix+"registry.executions", RoleViewer)
	OpFunctions       = query[FunctionsRequest, FunctionsPage](Prefix+"registry.functions", RoleViewer)
	OpObserverRemove  = change[ObserverRemoveRequest, ObserverRemoveReply](Prefix+"registry.observer.remove", RoleOperator, "observer.remove")
	OpObservers       = query[ObserversRequest, ObserversPage](Prefix+"registry.observers", RoleViewer)
	OpPolicy          = query[PolicyRequest, QueueOptions](Prefix+"registry.policy", RoleViewer)
	OpQueueRemove     = change[QueueRemoveRequest, QueueRemoveReply](Prefix+"registry.queue.remove", RoleOperator, "queue.remove")
	OpRegister        = command[RegisterRequest, RegisterReply](SubjectRegister, RoleWorker)
	OpScheduleAdd     = change[ScheduleAddRequest, ScheduleAddReply](Prefix+"registry.schedule.add", RoleOperator, "schedule.add")
	OpScheduleRemove  = change[ScheduleRemoveRequest, Empty](Prefix+"registry.schedule.remove", RoleOperator, "schedule.remove")
	OpSchedules       = query[SchedulesRequest, SchedulesPage](Prefix+"registry.schedules", RoleViewer)
	OpSubscription    = query[SubscriptionsRequest, SubscriptionsPage](Prefix+"registry.subscriptions", RoleViewer)
	OpUserAdd         = change[UserAddRequest, User](Prefix+"registry.user.add", RoleAdmin, "user.add")
	OpUserLimits      = change[UserLimitsRequest, User](Prefix+"registry.user.limits", RoleAdmin, "user.limits")
	OpUserRemove      = change[UserRemoveRequest, Empty](Prefix+"registry.user.remove", RoleAdmin, "user.remove")
	OpUserRotate      = change[UserRotateRequest, User](Prefix+"registry.user.rotate", RoleAdmin, "user.rotate")
	OpUsers           = query[Empty, UserList](Prefix+"registry.users", RoleAdmin)
	OpWorkers         = query[WorkersRequest, WorkersPage](Prefix+"registry.workers", RoleViewer)
	OpUpgradeFinalize = change[FinalizeRequest, FinalizeReply](Prefix+"upgrade.finalize", RoleAdmin, "upgrade.finalize")
	OpUpgradeStatus   = query[Empty, UpgradeStatus](Prefix+"upgrade.status", RoleViewer)
)

// Operations of the router.
var (
	OpBrokers          = broadcast[BrokersRequest, BrokersPage](Prefix+"router.brokers", RoleViewer)
	OpCancel           = change[CancelRequest, CancelReply](Prefix+"router.cancel", RoleOperator, "message.cancel")
	OpRouterExecutions = broadcast[ExecutionsRequest, ExecutionCountsPage](Prefix+"router.executions", RoleViewer)
	OpPrepare          = broadcast[Placement, PrepareReply](Prefix+"router.prepare", RoleService)
	OpQueuePause       = change[QueuePauseRequest, QueuePauseReply](Prefix+"router.queue.pause", RoleOperator, "queue.pause")
	OpQueuePeek        = query[PeekRequest, PeekPage](Prefix+"router.queue.peek", RoleViewer)
	OpQueuePurge       = change[QueuePurgeRequest, QueuePurgeReply](Prefix+"router.queue.purge", RoleOperator, "queue.purge")
	OpQueueResume      = change[QueuePauseRequest, QueuePauseReply](Prefix+"router.queue.resume", RoleOperator, "queue.resume")
	OpQueues           = broadcast[QueuesRequest, QueuesPage](Prefix+"router.queues", RoleViewer)
	OpShardInfo        = broadcast[Empty, ShardInfo](SubjectShardInfo, RoleProducer)
)

// Operations of the retry service.
var (
	OpDelayedCancel   = change[DelayedOpRequest, DelayedOpReply](Prefix+"retry.cancel", RoleOperator, "delayed.cancel")
	OpDecide          = query[DecideRequest, DecideReply](Prefix+"retry.decide", RoleService)
	OpRetryExecutions = broadcast[ExecutionsRequest, ExecutionCountsPage](Prefix+"retry.executions", RoleViewer)
	OpDelayedList     = query[DelayedListRequest, DelayedPage](Prefix+"retry.list", RoleViewer)
	OpDelayedQueues   = broadcast[QueuesRequest, QueuesPage](Prefix+"retry.queues", RoleViewer)
	OpDelayedRelease  = change[DelayedOpRequest, DelayedOpReply](Prefix+"retry.release", RoleOperator, "delayed.release")
)

// Operations of the dlq service.
var (
	OpDLQCauses     = query[DLQCausesRequest, DLQCausesReply](Prefix+"dlq.causes", RoleViewer)
	OpDLQDiscard    = change[DLQOpRequest, DLQOpReply](Prefix+"dlq.discard", RoleOperator, "dlq.discard")
	OpDLQEdit       = change[DLQEditRequest, DeadLetter](Prefix+"dlq.edit", RoleOperator, "dlq.edit")
	OpDLQExecutions = broadcast[ExecutionsRequest, ExecutionCountsPage](Prefix+"dlq.executions", RoleViewer)
	OpDLQImport     = change[DLQImportRequest, DLQImportReply](Prefix+"dlq.import", RoleOperator, "dlq.import")
	OpDLQList       = query[DLQListRequest, DLQPage](Prefix+"dlq.list", RoleViewer)
	OpDLQQueues     = broadcast[QueuesRequest, QueuesPage](Prefix+"dlq.queues", RoleViewer)
	OpDLQRedrive    = change[DLQOpRequest, DLQOpReply](Prefix+"dlq.redrive", RoleOperator, "dlq.redrive")
	OpDLQSearch     = query[DLQSearchRequest, DLQSearchPage](Prefix+"dlq.search", RoleViewer)
	OpDLQShow       = query[DLQShowRequest, DeadLetter](Prefix+"dlq.show", RoleViewer)
	OpTaskCancel    = change[TaskRequest, Task](Prefix+"task.cancel", RoleOperator, "task.cancel")
	OpTasks         = query[TasksRequest, TasksPage](Prefix+"task.list", RoleViewer)
	OpTaskPause     = change[TaskRequest, Task](Prefix+"task.pause", RoleOperator, "task.pause")
	OpTaskResume    = change[TaskResumeRequest, Task](Prefix+"task.resume", RoleOperator, "task.resume") // the endpoint requires admin for a move
	OpTaskShow      = query[TaskRequest, Task](Prefix+"task.show", RoleViewer)
	OpTaskDiscard   = change[TaskStartRequest, Task](Prefix+"task.start.discard", RoleOperator, "dlq.discard")
	OpTaskMove      = change[BrokerMoveRequest, Task](Prefix+"task.start.move", RoleAdmin, "broker.move")
	OpTaskRedrive   = change[TaskStartRequest, Task](Prefix+"task.start.redrive", RoleOperator, "dlq.redrive")
)

// Operations of the gateway.
var (
	OpWebhookRemove = change[WebhookRequest, Empty](Prefix+"gateway.webhook.remove", RoleOperator, "webhook.remove")
	OpWebhookRotate = change[WebhookRotateRequest, Webhook](Prefix+"gateway.webhook.rotate", RoleOperator, "webhook.rotate")
	OpWebhookSet    = change[WebhookSetRequest, Webhook](Prefix+"gateway.webhook.set", RoleOperator, "webhook.set")
	OpWebhookShow   = query[WebhookRequest, Webhook](Prefix+"gateway.webhook.show", RoleViewer)
	OpWebhooks      = query[WebhooksRequest, WebhooksPage](Prefix+"gateway.webhooks", RoleViewer)
)
