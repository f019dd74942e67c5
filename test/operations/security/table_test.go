package security_test

import (
	"slices"
	"strings"
)

// The tables in this file specify who may use each subject. They are written by hand and must not be
// derived from package access, which they check.

// audience lists test users, separated by spaces. Each user is named after its role. Those that end
// in "-a" are restricted to the name "a". The service user belongs to every audience.
type audience string

const (
	internal  audience = ""
	admins    audience = "admin"
	operators audience = "operator " + admins
	viewers   audience = "viewer " + operators

	unrestrictedWorkers   audience = "worker " + operators
	workers               audience = "worker-a " + unrestrictedWorkers
	unrestrictedProducers audience = "producer " + unrestrictedWorkers
	producers             audience = "producer-a worker-a " + unrestrictedProducers
	everyone              audience = "service viewer " + producers
)

func (a audience) names() []string { return strings.Fields(string(a)) }

func (a audience) has(user string) bool { return user == "service" || slices.Contains(a.names(), user) }

// endpoints maps an audience to the patterns of the subjects that the mesh subscribes to. The
// audience may publish to its own form of such a subject. Users may not subscribe to it in any form.
var endpoints = map[audience][]string{
	producers:             append([]string{"wb.v1.router.shards", "wb.v1.message.cancel", "wb.v1.registry.define"}, destinations...),
	unrestrictedProducers: {"wb.v1.fn.default.engine::queue::enqueue", "wb.v1.fn.*.iii::durable::publish"},
	everyone:              {executionStatus, "wb.v1.message.status"},
	workers: {
		"wb.v1.registry.register", "wb.v1.registry.deregister", "wb.v1.keepalive.*", "wb.v1.revalidate.*",
		"wb.v1.fn.*.queue::define", executionResults,
	},
	viewers: {
		"wb.v1.stats", "wb.v1.ready", "wb.v1.storage", "wb.v1.cluster.status", "wb.v1.upgrade.status",
		"wb.v1.registry.workers", "wb.v1.registry.subscriptions", "wb.v1.registry.functions", "wb.v1.registry.policy", "wb.v1.registry.queue.options",
		"wb.v1.registry.observers", "wb.v1.registry.config", "wb.v1.registry.config.history", "wb.v1.registry.definitions",
		"wb.v1.registry.schedules", "wb.v1.registry.schedule.list", "wb.v1.registry.schedule.show", "wb.v1.registry.executions", "wb.v1.registry.queue.counts",
		"wb.v1.router.executions", "wb.v1.router.queues", "wb.v1.router.history", "wb.v1.router.brokers",
		"wb.v1.router.queue.peek", "wb.v1.router.messages",
		"wb.v1.router.shard.*.entry", "wb.v1.router.shard.*.broker-history", "wb.v1.router.shard.*.audit",
		"wb.v1.retry.queues", "wb.v1.retry.history", "wb.v1.retry.list", "wb.v1.retry.shard.*.audit",
		"wb.v1.dlq.search", "wb.v1.dlq.causes",
		"wb.v1.dlq.queues", "wb.v1.dlq.history", "wb.v1.dlq.list", "wb.v1.dlq.show", "wb.v1.dlq.shard.*.audit",
		"wb.v1.task.list", "wb.v1.task.show",
		"wb.v1.gateway.webhooks", "wb.v1.gateway.webhook.show",
		"wb.v1.fn.default.engine::queue::list_topics", "wb.v1.fn.default.engine::queue::topic_stats",
		"wb.v1.fn.default.engine::queue::dlq_topics", "wb.v1.fn.default.engine::queue::dlq_messages",
		"wb.v1.fn.default.engine::functions::info", "wb.v1.fn.default.engine::workers::list",
	},
	operators: {
		"wb.v1.execution.skip.*",
		"wb.v1.registry.audit", "wb.v1.cluster.verify", "wb.v1.registry.queue.remove", "wb.v1.registry.observer.remove", "wb.v1.registry.observer.expire",
		"wb.v1.router.shard.*.accept-loss",
		"wb.v1.retry.release", "wb.v1.retry.cancel", "wb.v1.dlq.redrive", "wb.v1.dlq.discard",
		"wb.v1.dlq.edit",
		"wb.v1.router.queue.pause", "wb.v1.router.queue.resume", "wb.v1.router.queue.purge", "wb.v1.router.executions.prune", "wb.v1.router.cancel",
		"wb.v1.gateway.webhook.set", "wb.v1.gateway.webhook.rotate", "wb.v1.gateway.webhook.remove",
		"wb.v1.registry.schedule.add", "wb.v1.registry.schedule.remove", "wb.v1.registry.schedule.pause", "wb.v1.registry.schedule.resume", "wb.v1.registry.schedule.trigger",
		"wb.v1.task.start.redrive", "wb.v1.task.start.discard", "wb.v1.task.pause", "wb.v1.task.resume", "wb.v1.task.cancel",
		"wb.v1.fn.*.iii::queue::redrive", "wb.v1.fn.*.iii::queue::redrive_message", "wb.v1.fn.*.iii::queue::discard_message",
	},
	admins: {
		"wb.v1.registry.config.change", "wb.v1.registry.backup.begin", "wb.v1.registry.backup.read", "wb.v1.cluster.remove",
		"wb.v1.registry.users", "wb.v1.registry.user.add", "wb.v1.registry.user.rotate", "wb.v1.registry.user.remove",
		"wb.v1.registry.user.limits", "wb.v1.upgrade.finalize", "wb.v1.registry.resume",
	},
	internal: {
		"wb.v1.router.shard.*.execution", "wb.v1.router.shard.*.emptied", "wb.v1.retry.shard.*.holdings", "wb.v1.dlq.shard.*.holdings",
		"wb.v1.router.shard.*.stored-start", "wb.v1.router.shard.*.prune", "wb.v1.router.shard.*.join-results", "wb.v1.router.shard.*.discarded",
		"wb.v1.router.prepare", "wb.v1.router.latencies", "wb.v1.retry.decide", "wb.v1.nats.space", "wb.v1.handover.*", "wb.v1.event.>",
		"wb.v1.cluster.node.report", "wb.v1.cluster.node.evict", "wb.v1.cluster.node.digest", "wb.v1.cluster.node.compared", "wb.v1.upgrade.report",
		"wb.v1.router.shard.*.pub.>", "wb.v1.router.shard.*.topic.>", "wb.v1.router.shard.*.job.>",
		"wb.v1.router.shard.*.enqueue", "wb.v1.router.shard.*.data", "wb.v1.router.shard.*.owner",
		"wb.v1.router.shard.*.sync-worker", "wb.v1.router.shard.*.configure",
		"wb.v1.router.shard.*.pause", "wb.v1.router.shard.*.resume", "wb.v1.router.shard.*.peek", "wb.v1.router.shard.*.running", "wb.v1.router.shard.*.purge", "wb.v1.router.shard.*.cancel",
		"wb.v1.router.shard.*.define", "wb.v1.router.shard.*.validate", "wb.v1.router.shard.*.delete-queue", "wb.v1.router.shard.*.expire-subscriber",
		"wb.v1.router.shard.*.await-definitions", "wb.v1.router.shard.*.permits",
		"wb.v1.router.shard.*.concurrency-report", "wb.v1.router.shard.*.concurrency-grant",
		"wb.v1.router.shard.*.set-options", "wb.v1.router.shard.*.status", "wb.v1.retry.shard.*.find", "wb.v1.dlq.shard.*.find",
		"wb.v1.router.shard.*.dlq-search", "wb.v1.router.shard.*.dlq-causes", "wb.v1.router.shard.*.dlq-apply", "wb.v1.router.shard.*.dlq-fifo-queues",
		"wb.v1.router.shard.*.delayed-count", "wb.v1.router.shard.*.delayed-purge",
		"wb.v1.router.shard.*.paused-list", "wb.v1.router.shard.*.paused-op",
		"wb.v1.retry.shard.*.list", "wb.v1.retry.shard.*.op", "wb.v1.retry.shard.*.count-delayed",
		"wb.v1.dlq.shard.*.search", "wb.v1.dlq.shard.*.causes", "wb.v1.dlq.shard.*.apply",
		"wb.v1.dlq.shard.*.bounds", "wb.v1.dlq.shard.*.exists",
		"wb.v1.registry.options.forget", "wb.v1.router.held",
		"wb.v1.dlq.shard.*.locate", "wb.v1.dlq.shard.*.edit", "wb.v1.dlq.shard.*.expire",
		"wb.v1.router.shard.*.dlq-admit", "wb.v1.router.shard.*.dlq-expire",
		"wb.v1.fn.*.queue::on-message", "wb.v1.fn.*.queue::on-engine-change",
		"wb.v1.dlq.shard.*.task-add", "wb.v1.dlq.shard.*.task-list", "wb.v1.dlq.shard.*.task-show",
		"wb.v1.dlq.shard.*.task-pause", "wb.v1.dlq.shard.*.task-resume", "wb.v1.dlq.shard.*.task-cancel",
		"wb.v1.fn.*.engine::on-functions-changed", "wb.v1.fn.*.engine::on-workers-changed",
		"wb.log.>", "wb.ack.>", "wb.audit.*", "$KV.>", "$SRV.>", "_INBOX.>", "$JS.EVENT.ADVISORY.STREAM.LEADER_ELECTED.*",
	},
}

// executionStatus is the endpoint whose last token is an execution that a restriction applies to.
const executionStatus = "wb.v1.execution.status.*"

// executionResults is such an endpoint for workers.
const executionResults = "wb.v1.execution.results.*"

// destinations are the endpoints whose subjects contain names that a restriction applies to.
var destinations = []string{
	"wb.v1.pub.queue.>", "wb.v1.pub.topic.>", "wb.v1.pub.job.>",
	"wb.v1.shard.*.queue.>", "wb.v1.shard.*.topic.>", "wb.v1.shard.*.job.>",
	"wb.v1.execution.start.*", "wb.v1.execution.close.*", "wb.v1.execution.cancel.*", "wb.v1.execution.signal.*",
}

// clientSubjects are the patterns of the mesh's subscriptions that depend on its clients. The table
// directSubjects covers them.
var clientSubjects = []string{
	"wb.v1.outcome.*.*", "wb.v1.deliver.local.>", "wb.v1.worker.*.*", "_REPLY.*.>", "_CALL.local.*", "_INBOX_admin.>",
}

// grant specifies who may publish and who may subscribe to one subject.
type grant struct {
	subject            string // ME stands for the user's name
	publish, subscribe audience
}

// directSubjects are used exactly as written. No user is named "other".
var directSubjects = []grant{
	{"_INBOX_ME.x", internal, everyone},
	{"_INBOX_ME.>", internal, everyone},
	{"_CALL.ME.token", workers, producers},
	{"_CALL.other.token", workers, internal},
	{"_CALL.local.token", workers, internal},
	{"_CALL.other.*", workers, internal}, // in a publish, "*" is an ordinary token
	{"_CALL.*.*", workers, internal},
	{"_REPLY.ME._INBOX.x.y", workers, internal},
	{"wb.v1.outcome.router-00.token", workers, internal},
	{"wb.v1.outcome.router-00.frame", workers, internal},
	{"wb.v1.outcome.*.*", workers, internal},
	{"wb.v1.deliver.ME.x", internal, workers},
	{"wb.v1.deliver.ME.>", internal, workers},
	{"wb.v1.user.ME.worker.w.probe", internal, workers},
	{"wb.v1.user.ME.worker.w.inflight", internal, workers},
	{"wb.v1.user.ME.worker.w.cancel", internal, workers},
	{"wb.v1.user.ME.worker.w.resend", internal, workers},
	{"wb.v1.fn.a.f", producers, workers},
	{"wb.v1.fn.a.>", producers, workers},
	{"wb.v1.fn.b.f", unrestrictedProducers, unrestrictedWorkers},
	{"wb.v1.fn.*.f", unrestrictedProducers, unrestrictedWorkers},
	{"wb.v1.fn.*.>", unrestrictedProducers, unrestrictedWorkers},
	{"wb.v1.user.ME.pub.job.a.b", unrestrictedProducers, internal},
	{"wb.v1.user.ME.pub.job.b.a", unrestrictedProducers, internal},
	{"wb.v1.user.ME.shard.0.job.a.b", unrestrictedProducers, internal},
	{"wb.v1.user.ME.shard.0.job.b.a", unrestrictedProducers, internal},
	{"wb.v1.user.ME.pub.queue.ab.r", unrestrictedProducers, internal},
	{"wb.v1.user.ME.pub.queue.*.r", unrestrictedProducers, internal},
	{"wb.v1.user.ME.pub.topic.a.b", unrestrictedProducers, internal},
}

// closedSubjects are denied to all users, to publish and to subscribe, in every form.
var closedSubjects = []string{
	"wb.v1.clock.nodes", "wb.v1.clock.services", "$SYS.REQ.ACCOUNT.PING.STATZ",
	"wb.v1.cluster.node.speed", "wb.v1.cluster.node.speed.n1",
	"$JS.API.INFO", "$JS.API.STREAM.NAMES", "$JS.API.STREAM.DELETE.none", "$JS.API.STREAM.MSG.GET.none",
	"$JS.API.DIRECT.GET.none", "$JS.API.CONSUMER.CREATE.none", "$JS.ACK.none.c.1.1.1.1.1", "$JS.FC.none.c.x",
	"$JS.EVENT.ADVISORY.API", "$JS.hub.API.INFO", "$O.none.M.x", "$MQTT.sub.x",
	"$SYS.REQ.USER.INFO", "$SYS.REQ.SERVER.PING", "$SYS.REQ.ACCOUNT.PING.CONNZ", "$SYS.REQ.SERVER.PING.CONNZ",
	"$SRV.PING", "$SRV.INFO", "$SRV.STATS", "_R_.x.y",
	"_INBOX_other.x", "_INBOX_MEx.x", "_REPLY.other._INBOX.x.y", "_REPLY.local._INBOX.x.y",
	"wb.v1.deliver.other.x", "wb.v1.deliver.local.x", "wb.v1.user.other.worker.w.probe", "wb.v1.user.local.registry.register",
	"wb.v1.user.ME.user.other.registry.register", "wb.v1.unknown", "unknown",
}

// closedWildcards are the subscriptions that would include other users' traffic.
var closedWildcards = []string{
	">", "*", "*.>", "*.*", "*.*.*", "*.ME.>", "wb.>", "wb.*.>", "wb.v1.>", "wb.v1.*.ME.>", "wb.v1.*.a.>", "wb.v1.fn.>",
	"wb.v1.deliver.>", "wb.v1.deliver.*.>", "wb.v1.deliver.local.>", "wb.v1.deliver.other.>", "wb.v1.outcome.>",
	"wb.v1.user.>", "wb.v1.user.ME.>", "wb.v1.user.*.worker.>", "wb.v1.worker.>", "wb.v1.worker.w.probe", "wb.v1.pub.>",
	"_INBOX.>", "_INBOX_other.>", "_CALL.>", "_REPLY.>", "_REPLY.ME.>", "$JS.>", "$KV.>", "$SYS.>", "$SRV.>",
}
