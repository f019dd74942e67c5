package format

// The format levels of this build. docs/reference/compatibility.md describes how to add a level.
const (
	// Newest is the highest level that this build reads and writes. A new mesh starts at this level.
	Newest Level = 2
	// Oldest is the lowest level of a mesh that this build can join.
	Oldest Level = 1
)

// The features of level 2.
const (
	DLQTriage    Feature = "dlq-triage"
	Tasks        Feature = "tasks"
	DLQEdit      Feature = "dlq-edit"
	DLQRetention Feature = "dlq-retention"
	QueueControl Feature = "queue-control"
	Schedules    Feature = "schedules"
	RateLimits   Feature = "rate-limits"
	UniqueKeys   Feature = "unique-keys"

	MessageExpiry  Feature = "message-expiry"
	BackoffOptions Feature = "backoff-options"
	AllExecutions  Feature = "all-executions"

	BrokerFailover     Feature = "broker-failover"
	BrokerCertificates Feature = "broker-certificates"

	DeliveryLimitPolicy Feature = "delivery-limit-policy"
	BrokerMove          Feature = "broker-move"
	ArtemisAdminURL     Feature = "artemis-admin-url"

	ExecutionWait Feature = "execution-wait"
	PublishFrames Feature = "publish-frames"
	ReopenFences  Feature = "reopen-fences"
)

// features lists every feature that needs a level above First. Declare a Feature constant for each row.
var features = []Requirement{
	{DLQTriage, 2, "Group dead letters by cause, search them and export them"},
	{Tasks, 2, "Redrive and discard dead letters in background tasks"},
	{DLQEdit, 2, "Edit and import dead letters"},
	{DLQRetention, 2, "Limit the age and size of dead letters"},
	{QueueControl, 2, "Pause, peek at and purge queues, and cancel messages"},
	{Schedules, 2, "Publish messages on cron schedules"},
	{RateLimits, 2, "Limit the delivery rate of queues and message groups"},
	{BackoffOptions, 2, "Set the type, cap and jitter of any queue's backoff"},
	{UniqueKeys, 2, "Publish messages with unique keys"},
	{ExecutionWait, 2, "Wait for an execution to finish"},
	{ReopenFences, 2, "Protect a reopened execution from earlier purge requests"},
	{MessageExpiry, 2, "Expire messages that have not started in time"},
	{AllExecutions, 2, "Serve a route in all executions with one subscription"},
	{PublishFrames, 2, "Batch concurrent publishes and their receipts"},
	{BrokerFailover, 2, "List several addresses in a broker URL"},
	{BrokerCertificates, 2, "Log in to a broker with a client certificate"},
	{DeliveryLimitPolicy, 2, "Use queues that were created on RabbitMQ 3 with RabbitMQ 4"},
	{BrokerMove, 2, "Move a backlog to another broker"},
	{ArtemisAdminURL, 2, "Manage queues on Artemis while its disk is full"},
}
