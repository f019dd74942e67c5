package metrics

import "github.com/waybill-mq/waybill/internal/wire"

// counterHelp maps the names of service counters to help texts. All services that report a
// name share its text.
var counterHelp = map[string]string{
	wire.CountPublished:         "Messages published and committed.",
	wire.CountDeduplicated:      "Publishes ignored because of a duplicate Nats-Msg-Id, or because a pending message held their unique key.",
	wire.CountDelivered:         "Deliveries sent to a worker.",
	wire.CountAcknowledged:      "Deliveries that were acknowledged.",
	wire.CountFiltered:          "Messages skipped by a subscription's filter.",
	wire.CountFailed:            "Deliveries that failed, including timeouts.",
	wire.CountRejected:          "Deliveries that were rejected.",
	wire.CountIncomplete:        "Deliveries that ended without an outcome.",
	wire.CountRetried:           "Messages scheduled for another attempt.",
	wire.CountDeadLettered:      "Messages that were dead-lettered.",
	wire.CountRedriven:          "Dead letters redriven by an operator.",
	wire.CountDiscarded:         "Messages discarded by an operator, with a cancelled execution, because they expired, or because their non-durable topic subscriber disconnected.",
	wire.CountSuperseded:        "Delivery outcomes ignored because the delivery had already timed out or been reassigned.",
	wire.CountLost:              "Delivery outcomes that could not be recorded, and corrupt records that were dropped.",
	wire.CountWorkerLost:        "Deliveries interrupted because the worker disconnected or did not respond.",
	wire.CountMissed:            "Topic messages not stored for a durable subscriber because it had been offline for longer than its retention period.",
	wire.CountRefused:           "Publishes that were refused.",
	wire.CountRequeued:          "Deliveries that were snoozed or incompatible, or requeued by a worker that was shutting down.",
	wire.CountHandoversReceived: "Messages that the service received by transfer from another Waybill service, such as retries and dead letters.",
	wire.CountHandoversSent:     "Messages that the service committed for transfer to another Waybill service, such as retries and dead letters.",
	wire.CountWrittenOff:        "Messages lost from a corrupt log or a remote broker whose loss an operator has accepted.",
	wire.CountDropped:           "Messages on a non-durable broker that were dropped because no consumer received them in time.",
	wire.CountFailovers:         "Times that an instance took over a shard after a failure, a restart or a rebalance. The first open of a new shard is not counted.",

	wire.CountSurplus:            "Messages found on a remote broker that were not counted as published.",
	wire.CountExpired:            "Dead letters deleted because they exceeded dead_letters.max_age_ms or dead_letters.max_bytes. They are also counted as discarded.",
	wire.CountExpiredUnstarted:   "Messages that expired before their first attempt. They are also counted as discarded.",
	wire.CountMoved:              "Messages transferred between a remote broker and the mesh, in either direction.",
	wire.CountReplaced:           "Pending messages replaced by a newer one with the same unique key. They are also counted as discarded.",
	wire.CountUnverified:         "Messages absent from a remote broker but possibly not lost: an unclean failover or a consumer outside Waybill can explain their absence.",
	wire.CountUnverifiedAccepted: "Messages absent from a remote broker but possibly not lost, whose absence an operator has accepted.",

	"schedule_failures": "Failed attempts to publish a tick of a cron schedule, and times that missed ticks were skipped. Each registry counts from its own start.",
}

// gaugeHelp maps the names of service gauges to help texts.
var gaugeHelp = map[string]string{
	"messages_ready":           "Messages that are stored and waiting for delivery, including those in paused queues.",
	"messages_paused":          "Ready messages in paused queues.",
	"messages_incompatible":    "Messages that wait for a worker that can decode them.",
	"messages_in_flight":       "Messages that are delivered and not yet settled.",
	"messages_delayed":         "Messages held until a retry or scheduled time.",
	"messages_dead":            "Messages in dead-letter queues.",
	"messages_in_handover":     "Messages being transferred between two Waybill services, such as from the router to the retry service.",
	"stored_bytes":             "Size of the messages that the service stores, in bytes.",
	"shards":                   "Shards that the service's instances own.",
	"queues":                   "Queues that the service stores.",
	"restore_paused":           "Registries that report the mesh as paused after a restore. Absent otherwise.",
	"workers":                  "Registered workers, summed over the service's instances.",
	"subscriptions":            "Registered subscriptions, summed over the service's instances.",
	"functions":                "Registered functions, summed over the service's instances.",
	"schedules_failing":        "Cron schedules whose last attempt to publish failed, summed over the service's instances.",
	"stages_dropped":           "Stages for which runs hold messages, although no worker of their application declares them, summed over the service's instances.",
	"observer_offline_seconds": "Longest time for which an observer, consumer group or group member has been offline while its queue still receives the topic.",
	"queues_without_consumers": "Queues that hold messages, have no consumer and are not paused.",
	"queues_paused":            "Queues that an operator has paused.",
	"stalled_seconds":          "Longest observed time, in seconds, that the same message has been at the head of its queue. Paused queues and waits for a rate limit are excluded.",
	"overdue_seconds":          "Seconds by which the oldest delayed message is past its due time.",
	"disk_available_bytes":     "Disk space available for new messages, in bytes. It is the least that any router reports.",
	"queue_messages_ratio":     "Fraction of limits.queue_messages used by the fullest queue; 0 if the limit is not set.",
	"queue_bytes_ratio":        "Fraction of limits.queue_bytes used by the fullest queue; 0 if the limit is not set.",
	"history_quota_ratio":      "Fraction of the memory or storage quota, whichever is larger, used by the finished executions and kept results.",
	"memory_quota_ratio":       "Fraction of the memory quota used by the fullest queue or topic. Publishes to it are refused at 1, first those of the user with the largest backlog.",
	"storage_quota_ratio":      "Fraction of the storage quota used by the fullest queue or topic. Publishes to it are refused at 1, first those of the user with the largest backlog.",
}
