package wire

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// QueueStall describes a queue that has ready messages and idle workers but delivers nothing.
type QueueStall struct {
	Cause StallCause `json:"cause"`
	// Since is when the router first observed the condition. It restarts after a failover.
	Since time.Time `json:"since"`
	// Detail describes the cause for this queue, such as the broker's error.
	Detail string `json:"detail"`
	// Remedy is Cause.Remedy. Routers omit it to keep their replies small, and the CLI and the HTTP API
	// add it.
	Remedy string `json:"remedy,omitempty"`
}

// StallCause identifies why a queue is stalled. Later versions may add causes.
type StallCause string

// The causes of a stall. docs/how-to/stalled-queues.md describes each one.
const (
	StallStorageFull        StallCause = "storage_full"
	StallStorageUnavailable StallCause = "storage_unavailable"
	StallBrokerUnavailable  StallCause = "broker_unavailable"
	StallConsumerRefused    StallCause = "consumer_refused"
	StallCopyRefused        StallCause = "copy_refused"
	StallExternalConsumer   StallCause = "external_consumer"
	StallPrefetchFull       StallCause = "prefetch_full"
	StallMigrationWaiting   StallCause = "migration_waiting"
	StallRetryUnavailable   StallCause = "retry_unavailable"
	StallFollowUpsRefused   StallCause = "follow_ups_refused"
	StallGroupBlocked       StallCause = "group_blocked"
	StallHandlerOverdue     StallCause = "handler_overdue"
	StallFunctionUnserved   StallCause = "function_unserved"
	StallQueueUndefined     StallCause = "queue_undefined"
	StallMessageUnreadable  StallCause = "message_unreadable"
	StallUserLimit          StallCause = "user_limit"
	StallWorkerRefusing     StallCause = "worker_refusing"
	StallUnknown            StallCause = "unknown"
)

var stallRemedies = map[StallCause]string{
	StallStorageFull:        "Free disk space for NATS, and restart NATS if it does not recover.",
	StallStorageUnavailable: "Check that NATS is running and has free disk space and, in a cluster, a quorum (`waybill cluster status`).",
	StallBrokerUnavailable:  "Restore the broker or the network path to it (`waybill broker ls`). Routers reconnect automatically.",
	StallConsumerRefused:    "Raise the broker's limit on connections, channels or consumers, or correct the permission or queue that the error names.",
	StallCopyRefused:        "Clear the resource alarm, raise the quota or length limit, or repair the queue that the broker's error names.",
	StallExternalConsumer:   "Find the other consumer with the broker's tools, and disconnect it.",
	StallPrefetchFull:       "Unblock the first messages of the queue, or give the mesh more disk space or a higher quota.",
	StallMigrationWaiting:   "Restore the previous broker, or stop the consumers that hold its messages (`waybill broker ls`).",
	StallRetryUnavailable:   "Start the retry service (`waybill mesh stats` lists the running services).",
	StallFollowUpsRefused:   "Start workers for the later stages, raise the quota, or restore the broker that the error names.",
	StallGroupBlocked:       "Redrive or discard the dead letters that block the groups (`waybill dlq ls`).",
	StallHandlerOverdue:     "Restart the worker whose handler ignores its timeout (`waybill worker subscriptions`).",
	StallFunctionUnserved:   "Start a worker for the function, or cancel its jobs (`waybill queue show`).",
	StallQueueUndefined:     "Define the named queue again (`waybill queue define`).",
	StallMessageUnreadable:  "Find the message's id in the router's log, and delete the message with `waybill message cancel`.",
	StallUserLimit:          "Let the user's running deliveries finish, or raise in_flight_mib with `waybill user limits`.",
	StallWorkerRefusing:     "Check the logs and NATS permissions of the queue's workers, and restart them (`waybill worker subscriptions`).",
	StallUnknown:            "Check the logs of the router and the broker, and run `waybill mesh diagnose`. Restarting the router rebuilds the queue's state.",
}

// StallCauses returns the causes that this version reports, sorted by name.
func StallCauses() []StallCause { return slices.Sorted(maps.Keys(stallRemedies)) }

// Remedy returns a sentence that tells an operator how to end a stall with this cause. For a cause that
// this version does not know, it returns the remedy of StallUnknown.
func (c StallCause) Remedy() string { return cmp.Or(stallRemedies[c], stallRemedies[StallUnknown]) }
