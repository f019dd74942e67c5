package clientwire

import (
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Prefix begins every subject of the mesh.
const Prefix = "wb." + protocol.Version + "."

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
	// SubjectFunction is followed by <namespace>.<function id>.
	SubjectFunction = Prefix + "fn."
	// SubjectDeliver is followed by <user>.<subscription id>. For a worker that accepts frames
	// (batches in one NATS message) it is followed by <user>.<worker token>.<subscription id> or
	// <user>.<worker token>.frames. Workers subscribe to the subjects in RegisterReply.Deliver and
	// RegisteredSubscription.Deliver instead of building them.
	SubjectDeliver = Prefix + "deliver."
	// SubjectOutcome is followed by <shard>.<token> and is the reply subject of a delivery. The
	// shard's current owner receives the outcome, even if another router sent the delivery. A frame
	// of outcomes uses OutcomeFrame as the token.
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
	// VerbDeadLetter carries a DeadLetterNotice for the log of an application's worker. The worker does not reply, and need
	// not subscribe.
	VerbDeadLetter = "dead-letter"
)

// Subjects of the services. One instance of the service handles each request, except where the
// comment specifies every instance.
const (
	SubjectRegister   = Prefix + "registry.register"   // RegisterRequest → RegisterReply
	SubjectDeregister = Prefix + "registry.deregister" // DeregisterRequest → Empty

	SubjectDefine = Prefix + "registry.define" // DefineRequest → DefineReply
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
