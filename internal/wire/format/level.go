package format

// The format levels of this build. docs/reference/compatibility.md describes how to add a level.
const (
	// Newest is the highest level that this build reads and writes. A new mesh starts at this level.
	Newest Level = 7
	// Oldest is the lowest level of a mesh that this build can join, and of a backup that it can restore. It is the
	// level of the first release, and never changes.
	Oldest Level = 6
)

// The features of level 7.
const (
	SignalQueues        Feature = "signal-queues"
	HeldEndings         Feature = "held-endings"
	LateFollowUps       Feature = "late-follow-ups"
	OrderedInput        Feature = "ordered-input"
	KeptDeclarations    Feature = "kept-declarations"
	UniqueSuccessors    Feature = "unique-successors"
	KeptMessages        Feature = "kept-messages"
	StoredAnnouncements Feature = "stored-announcements"
	History             Feature = "history"
	JobEndings          Feature = "job-endings"
	Labels              Feature = "labels"
	StateValues         Feature = "state-values"
	SharedConcurrency   Feature = "shared-concurrency"
	DeclaredSchedules   Feature = "declared-schedules"
	ScheduleControls    Feature = "schedule-controls"
	SaltedTicks         Feature = "salted-ticks"
	Snapshots           Feature = "snapshots"
	MetricsRole         Feature = "metrics-role"
)

// features lists every feature that needs a level above Oldest. Declare a Feature constant for each row.
var features = []Requirement{
	{SignalQueues, 7, "Each wait takes one signal, and signals can have ids"},
	{HeldEndings, 7, "An on_end job waits until its run's handlers have stopped"},
	{LateFollowUps, 7, "A follow-up that is emitted after its handler has returned becomes a failed item"},
	{OrderedInput, 7, "A close does not overtake the input of its run, and a relay pipelines the rows of a group"},
	{KeptDeclarations, 7, "A queue's declared options apply at once, and an older worker does not revert them"},
	{UniqueSuccessors, 7, "A unique key keeps a publish that arrives while its handler runs"},
	{KeptMessages, 7, "A run's messages are written again if their remote broker loses them"},
	{StoredAnnouncements, 7, "A change event that a registry fails to publish is published later"},
	{History, 7, "Finished runs and kept results move to disk instead of being evicted"},
	{JobEndings, 7, "A job can have an on_end job, and any on_end job can have arguments"},
	{Labels, 7, "Runs and messages can have labels"},
	{StateValues, 7, "A handler can set the state value of its run"},
	{SharedConcurrency, 7, "A stage's queue_concurrency and group_concurrency span its runs; set run_concurrency first to limit each run"},
	{DeclaredSchedules, 7, "An application declares its schedules in its code"},
	{ScheduleControls, 7, "Operators can pause and trigger a schedule"},
	{SaltedTicks, 7, "A tick whose run id another application has taken starts its run under another id"},
	{Snapshots, 7, "A bulk action affects only the messages that its dry run has counted"},
	{MetricsRole, 7, "A user can have the role metrics, which reads only /metrics"},
}
