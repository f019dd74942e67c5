package format

// The format levels of this build. docs/reference/compatibility.md describes how to add a level.
const (
	// Newest is the highest level that this build reads and writes. A new mesh starts at this level.
	Newest Level = 5
	// Oldest is the lowest level of a mesh that this build can join.
	Oldest Level = 4
	// OldestBackup is the lowest level of a backup that this build can restore. A restore converts a backup
	// below Oldest to that level.
	OldestBackup Level = 2
)

// The features of level 5.
const (
	GroupLimits Feature = "group-limits"
	RateBursts  Feature = "rate-bursts"
	// MessageList covers the requests of a message list that older shards would refuse or only partly apply.
	MessageList Feature = "message-list"
	// FunctionCauses allows stacks in stored errors, and message.MarkError, which changes the cause id of a dead letter.
	FunctionCauses Feature = "function-causes"
	StandardCron   Feature = "standard-cron"
	SkipIfPending  Feature = "skip-if-pending"
	Results        Feature = "results"
	LongLeases     Feature = "long-leases"
	Snooze         Feature = "snooze"
	Diversions     Feature = "diversions"
	Applications   Feature = "applications"
	Joins          Feature = "joins"
	FlowControl    Feature = "flow-control"
)

// features lists every feature that needs a level above Oldest. Declare a Feature constant for each row.
var features = []Requirement{
	{GroupLimits, 5, "group_concurrency, and group_rate_limit on concurrent queues"},
	{RateBursts, 5, "Rate limits with a burst"},
	{MessageList, 5, "List running messages, list messages by function, and page through ready messages"},
	{FunctionCauses, 5, "Store the stacks of failures, and group new dead letters by function"},
	{StandardCron, 5, "Cron expressions with L, the weekday 7, or a step such as */2 in one of two day fields"},
	{SkipIfPending, 5, "Schedules that skip a tick while the previous run is pending"},
	{Results, 5, "Message status and results"},
	{LongLeases, 5, "Leases last longer while storage is slow"},
	{Snooze, 5, "Handlers can snooze a message"},
	{Diversions, 5, "on_dead_letter: divert continues after a failover on remote brokers"},
	{Applications, 5, "Applications declare their queues, and hand back the messages of other versions"},
	{Joins, 5, "Start requests, joins, failure budgets, skips and once keys"},
	{FlowControl, 5, "Backpressure, and rate limits across executions"},
}
