package wire

import (
	"strings"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// DeliverFrames is the last token of the subject for delivery frames (see package frame).
const DeliverFrames = "frames"

// SubjectLatencies returns every router's latency histograms to a gateway. The replies are internal.
const SubjectLatencies = clientwire.Prefix + "router.latencies"

// Internal subjects and verbs, used only between services.
const (
	// SubjectRouterShard is followed by <shard name>.<verb> and reaches the router that owns the
	// shard. Routers also use it to forward publishes, with the publisher's reply subject. The
	// verbs for these are pub.<execution>.<route>, topic.<topic>, job.<namespace>.<queue>, enqueue
	// (FunctionEnqueue) and data (FunctionPublish). VerbOwner checks that the shard has an owner,
	// which sends an empty reply.
	SubjectRouterShard = clientwire.Prefix + "router.shard."
	VerbOwner          = "owner"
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
	// VerbExpire ends the retention of a durable topic subscriber in a router shard: ObserverExpireRequest →
	// ObserverExpireReply.
	VerbExpire = "expire-subscriber"
	// SubjectHandover is followed by <ledger>, the name of a shard's log. It carries a
	// binary-encoded batch of messages that another service is transferring to that shard's owner.
	SubjectHandover = clientwire.Prefix + "handover."
	// SubjectDLQShard is followed by <shard name>.<verb> and reaches the owner of a DLQ shard. Most
	// of its verbs are private to the DLQ service.
	SubjectDLQShard = clientwire.Prefix + "dlq.shard."
	// SubjectRetryShard is followed by <shard name>.<verb> and reaches the owner of a retry shard.
	SubjectRetryShard = clientwire.Prefix + "retry.shard."
	// SubjectSpace is served by Waybill's embedded NATS server: Empty → DiskSpace.
	SubjectSpace = clientwire.Prefix + "nats.space"
	// SubjectEvent is followed by <service>.<event>. Events are only hints; the stored state is
	// authoritative.
	SubjectEvent = clientwire.Prefix + "event."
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
	// SubjectStandby carries the name of a node on standby, once a second. The service instances with that name have
	// stopped.
	SubjectStandby = SubjectLeases + "standby"
	// SubjectLoad carries a Load from each instance that owns shards, every LoadInterval.
	SubjectLoad = SubjectEvent + "mesh.load"
)

// DeliverSubject returns the subject for a subscription's deliveries. Only the registry calls it.
func DeliverSubject(user, subscription string) string {
	return clientwire.SubjectDeliver + user + "." + subscription
}

// HistorySubject returns the subject for searching the log of a service (router, retry or dlq) for
// a message: HistoryRequest → HistoryReply. A search may read the whole log.
func HistorySubject(service string) string { return clientwire.Prefix + service + ".history" }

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
	return clientwire.Prefix + service + ".shard." + shard + "." + verb
}
