package protocol

import "strings"

// Version is the wire version, the second token of every subject.
const Version = "v1"

// Prefix begins every subject of the mesh.
const Prefix = "wb." + Version + "."

// Subjects that clients and workers use.
const (
	// SubjectPublishQueue is followed by <execution id>.<route>, where the route may have several
	// tokens. The reply is a PublishAck, sent after the commit.
	SubjectPublishQueue = Prefix + "pub.queue."
	// SubjectPublishTopic is followed by <topic>. The reply is a PublishAck, sent after the commit,
	// even if the topic has no subscribers.
	SubjectPublishTopic = Prefix + "pub.topic."
	// SubjectPublishJob is followed by <namespace>.<queue>: the namespace of the job's function and
	// a named queue. The message must have HeaderFunction. The reply is a PublishAck, sent after the
	// commit.
	SubjectPublishJob = Prefix + "pub.job."
	// SubjectShard is followed by <shard>.queue.<execution id>.<route>,
	// <shard>.topic.<topic> or <shard>.job.<namespace>.<queue>. Only the shard's owner serves
	// it, so pipelined publishes keep their order. The reply subject carries a
	// PublishStamp.
	SubjectShard = Prefix + "shard."
	// SubjectShardInfo is served by every router: Empty → ShardInfo.
	SubjectShardInfo = Prefix + "router.shards"
	// SubjectExecutionStatus is followed by <execution id>, so that NATS can confine a restricted user
	// to its own executions: Empty → ExecutionStatus. The reply is NOT_FOUND if the execution has never
	// had a message and is not closed.
	SubjectExecutionStatus = Prefix + "registry.execution.status."
	// SubjectFunction is followed by <namespace>.<function id>.
	SubjectFunction = Prefix + "fn."
	// SubjectDeliver is followed by <user>.<subscription id>. For a worker that accepts frames
	// (batches in one NATS message) it is followed by <user>.<worker token>.<subscription id> or
	// <user>.<worker token>.frames. Workers subscribe to the subjects in RegisterReply.Deliver and
	// RegisteredSubscription.Deliver instead of building them.
	SubjectDeliver = Prefix + "deliver."
	// DeliverFrames is the last token of the subject for delivery frames (see package frame).
	DeliverFrames = "frames"
	// SubjectOutcome is followed by <shard>.<token> and is the reply subject of a delivery. The
	// shard's current owner receives the outcome, even if another router sent the delivery. A frame
	// of outcomes uses OutcomeFrame as the token, and may be sent only to an owner that supports
	// frames.
	SubjectOutcome = Prefix + "outcome."
	OutcomeFrame   = "frame"
	// SubjectRevalidate is followed by <shard>. Workers use it to check that deliveries are still
	// assigned to them: RevalidateRequest → RevalidateReply.
	SubjectRevalidate = Prefix + "revalidate."
	// SubjectKeepalive is followed by <worker id>. Each worker publishes a Keepalive on it every
	// KeepaliveInterval. The registry and all routers subscribe.
	SubjectKeepalive = Prefix + "keepalive."
	// SubjectWorker is followed by <worker id>.<verb> and carries requests to a worker.
	SubjectWorker = Prefix + "worker."
)

// FunctionGroup is the NATS queue group of the workers that serve a function, so that each call
// reaches one of them.
const FunctionGroup = "fn"

// Verbs that a worker serves under SubjectWorker.
const (
	// VerbProbe checks that the worker is connected. The reply is empty. If the worker is
	// disconnected, NATS replies with "no responders".
	VerbProbe = "probe"
	// VerbInFlight requests the worker's running and recently completed deliveries for one shard:
	// InFlightRequest → InFlightReport.
	VerbInFlight = "inflight"
	// VerbWarn carries one line of text for the worker's log. The worker does not reply, and need not subscribe.
	VerbWarn = "warn"
)

// Subjects of the services. One instance of the service handles each request, except where the
// comment specifies every instance.
const (
	SubjectRegister   = Prefix + "registry.register"   // RegisterRequest → RegisterReply
	SubjectDeregister = Prefix + "registry.deregister" // DeregisterRequest → Empty

	SubjectDefine = Prefix + "registry.define" // DefineRequest → DefineReply

	// SubjectLatencies returns every router's latency histograms to a gateway. The replies are internal.
	SubjectLatencies = Prefix + "router.latencies"
)

// Internal subjects and verbs, used only between services.
const (
	// SubjectRouterShard is followed by <shard name>.<verb> and reaches the router that owns the
	// shard. Routers also use it to forward publishes, with the publisher's reply subject. The
	// verbs for these are pub.<execution>.<route>, topic.<topic>, job.<namespace>.<queue>, enqueue
	// (FunctionEnqueue) and data (FunctionPublish). VerbOwner checks that the shard has an owner,
	// which sends an empty reply.
	SubjectRouterShard = Prefix + "router.shard."
	VerbOwner          = "owner"
	// VerbClose sends an execution's state to a router, retry or DLQ shard: CloseRequest →
	// CloseReply.
	VerbClose = "close"
	// VerbConfigure sends new settings to a router shard: Settings → Empty. The owner replies
	// after applying them.
	VerbConfigure = "configure"
	// VerbSyncWorker sends a changed worker record to a router shard: WorkerChanged → Empty.
	// The owner replies after it has applied the record and stored any durable subscription.
	VerbSyncWorker = "sync-worker"
	// VerbDefine sends a named queue's definition to a router shard: ShardDefineRequest →
	// ShardDefineReply.
	VerbDefine = "define"
	// VerbDeleteQueue deletes a durable topic subscriber's queue in a router shard:
	// DeleteQueueRequest → DeleteQueueReply.
	VerbDeleteQueue = "delete-queue"
	// SubjectHandover is followed by <ledger>, the name of a shard's log. It carries a
	// binary-encoded batch of messages that another service is transferring to that shard's owner.
	SubjectHandover = Prefix + "handover."
	// SubjectDLQShard is followed by <shard name>.<verb> and reaches the owner of a DLQ shard. Most
	// of its verbs are private to the DLQ service.
	SubjectDLQShard = Prefix + "dlq.shard."
	// SubjectRetryShard is followed by <shard name>.<verb> and reaches the owner of a retry shard.
	SubjectRetryShard = Prefix + "retry.shard."
	// SubjectSpace is served by Waybill's embedded NATS server: Empty → DiskSpace.
	SubjectSpace = Prefix + "nats.space"
	// SubjectEvent is followed by <service>.<event>. Events are only hints; the stored state is
	// authoritative.
	SubjectEvent = Prefix + "event."
	// SubjectWorkerChanged carries a WorkerChanged for each change.
	SubjectWorkerChanged = SubjectEvent + "registry.worker"
	// SubjectSettingsChanged carries the Settings after each change.
	SubjectSettingsChanged = SubjectEvent + "registry.settings"
	// SubjectConfigChanged carries a ConfigChanged after each change of the
	// configuration.
	SubjectConfigChanged = SubjectEvent + "registry.config"
	// SubjectLeases is followed by <service>. An instance publishes an empty message on it when the
	// instance starts or gives up shards. With the suffix ".beacon", it carries liveness signals.
	SubjectLeases = SubjectEvent + "leases."
	// SubjectLoad carries a Load from each instance that owns shards, every LoadInterval.
	SubjectLoad = SubjectEvent + "mesh.load"
)

// PublishQueueSubject returns the subject for publishing to a route of an execution. It does not
// validate the names; use package scope for that.
func PublishQueueSubject(execution, route string) string {
	return SubjectPublishQueue + execution + "." + route
}

// PublishTopicSubject returns the subject for publishing to a topic.
func PublishTopicSubject(topic string) string { return SubjectPublishTopic + topic }

// PublishJobSubject returns the subject for publishing a job to a named queue. namespace is that of
// the job's function.
func PublishJobSubject(namespace, queue string) string {
	return SubjectPublishJob + namespace + "." + queue
}

// FunctionSubject returns the subject for calling a function.
func FunctionSubject(namespace, id string) string { return SubjectFunction + namespace + "." + id }

// DeliverSubject returns the subject for a subscription's deliveries. Only the registry calls it.
func DeliverSubject(user, subscription string) string {
	return SubjectDeliver + user + "." + subscription
}

// HistorySubject returns the subject for searching the log of a service (router, retry or dlq) for
// a message: HistoryRequest → HistoryReply. A search may read the whole log.
func HistorySubject(service string) string { return Prefix + service + ".history" }

// WorkerSubject returns the subject on which a worker serves a verb. The worker's id must be
// qualified with its user; see QualifyWorker.
func WorkerSubject(worker, verb string) string {
	user, id := SplitWorker(worker)
	return UserSubject(user, SubjectWorker+id+"."+verb)
}

// SplitOutcome returns the shard and token in a delivery's reply subject. It reports false for any
// other subject.
func SplitOutcome(subject string) (shard, token string, ok bool) {
	rest, found := strings.CutPrefix(subject, SubjectOutcome)
	if !found {
		return "", "", false
	}
	shard, token, ok = strings.Cut(rest, ".")
	return shard, token, ok && shard != "" && token != "" && !strings.Contains(token, ".")
}

// DLQExistsSubject returns the subject for a DLQExistsRequest to a DLQ shard. Routers use it to
// check the dead letters that block FIFO groups.
func DLQExistsSubject(ledger string) string {
	return SubjectDLQShard + ledger + "." + VerbExists
}

// VerbExists checks which of a list of dead letters a DLQ shard holds: DLQExistsRequest →
// DLQExistsReply.
const VerbExists = "exists"

// OwnerSubject returns the subject on which the owner of a shard, such as router-03, serves a verb.
func OwnerSubject(shard, verb string) string {
	service, _, _ := strings.Cut(shard, "-")
	return Prefix + service + ".shard." + shard + "." + verb
}
