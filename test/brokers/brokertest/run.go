// Package brokertest is the broker conformance suite. It verifies that a mesh behaves the same for
// clients regardless of which broker stores the messages. Except for PipelinedOrder, it uses only
// the wire protocol, as a program in any language would.
package brokertest

import (
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Target is a running mesh whose queues are on the broker under test.
type Target struct {
	// URL is the mesh's NATS URL.
	URL string
	// NATS holds additional options for every connection that the suite opens.
	NATS []nats.Option
	// Broker is the broker name expected in publish acknowledgments.
	Broker       string
	Capabilities driver.Capabilities
	// Restart stops the mesh, NATS included, and starts it again on the same
	// data and address.
	Restart func(t *testing.T)
	// Disconnect closes every connection between the running mesh and its message store. The mesh
	// may then reconnect.
	Disconnect func(t *testing.T)
	// SuspendRetry stops the retry service, which decides whether a failed delivery is retried or
	// dead-lettered, until resume is called.
	SuspendRetry func(t *testing.T) (resume func())
	// Put writes a message directly to the broker, as a program other than Waybill would. The queue
	// is given by its full Waybill name, such as /queue/<execution>/<route>. Put is nil if the
	// broker does not support such producers.
	Put func(t *testing.T, queue string, headers map[string]any, body []byte)
	// AddUser creates a user and returns its login and TLS options. It is nil if the mesh has no
	// authentication. Otherwise each case publishes as a producer and consumes as a worker, both
	// restricted to the case's names where possible, and sends its other requests as an operator.
	AddUser func(t *testing.T, name string, role wire.Role, restrictions wire.Restrictions) natsauth.Options
}

type testCase struct {
	name string
	test func(*suite)
}

// parallelCases share the mesh and run concurrently.
var parallelCases = []testCase{
	{"PublishAck", (*suite).publishAck},
	{"PublishRefused", (*suite).publishRefused},
	{"ReservedHeaders", (*suite).reservedHeaders},
	{"PublishBursts", (*suite).publishBursts},
	{"PipelinedOrder", (*suite).pipelinedOrder},
	{"PublishStamps", (*suite).publishStamps},
	{"PublishSlots", (*suite).publishSlots},
	{"Dedup", (*suite).dedup},
	{"RouteForms", (*suite).routeForms},
	{"OneConsumerPerMessage", (*suite).oneConsumer},
	{"Acknowledged", (*suite).acknowledged},
	{"PlainReplies", (*suite).plainReplies},
	{"Failed", (*suite).failed},
	{"RetryLimit", (*suite).retryLimit},
	{"Backoff", (*suite).backoff},
	{"RetryAfter", (*suite).retryAfter},
	{"Retries_Webhook", (*suite).webhookRetries},
	{"Snooze", (*suite).snoozeKeepsAttempt},
	{"Snooze_Listener", (*suite).snoozeOfListener},
	{"Incompatible_Route", (*suite).incompatibleRoute},
	{"Incompatible_Job", (*suite).incompatibleJob},
	{"Incompatible_Observer", (*suite).incompatibleObserver},
	{"Incompatible_FIFO", (*suite).incompatibleFIFO},
	{"Incompatible_KeepsKey", (*suite).incompatibleKeepsKey},
	{"Incompatible_Grace", (*suite).incompatibleGrace},
	{"Rejected", (*suite).rejected},
	{"Incomplete", (*suite).incomplete},
	{"ReservedOutcomes", (*suite).reservedOutcomes},
	{"IncompleteBackoff", (*suite).incompleteBackoff},
	{"Cancelled", (*suite).cancelled},
	{"Timeout", (*suite).timeout},
	{"NoResponders", (*suite).noResponders},
	{"LateListener", (*suite).lateListener},
	{"WorkerLost", (*suite).workerLost},
	{"PoisonMessage", (*suite).poisonMessage},
	{"Revalidation", (*suite).revalidation},
	{"FirstOutcomeCounts", (*suite).firstOutcome},
	{"DeadLetter", (*suite).deadLetter},
	{"DeadLettersByExecution", (*suite).deadLettersByExecution},
	{"DeadLettersByApplication", (*suite).deadLettersByApplication},
	{"DeadLetterSelectors", forEachQueueKind((*incident).selectors)},
	{"DeadLetterExport", (*suite).exportPages},
	{"DeadLetterTasks", forEachQueueKind((*incident).selectiveTasks)},
	{"Redrive", (*suite).redrive},
	{"Discard", (*suite).discard},
	{"Edit", (*suite).edit},
	{"Edit_RefusedInsideBroker", (*suite).editInsideBroker},
	{"Edit_Largest", (*suite).editLargest},
	{"Edit_Concurrently", (*suite).editConcurrently},
	{"Edit_Subscriber", (*suite).editSubscriber},
	{"Edit_Job", (*suite).editJob},
	{"Headers", (*suite).headers},
	{"Names", (*suite).names},
	{"TopicNames", (*suite).topicNames},
	{"LongNames", (*suite).longNames},
	{"Counters", (*suite).counters},
	{"RouteDepths", (*suite).routeDepths},
	{"Largest", (*suite).largest},
	{"ShortDelayOvertakesLong", (*suite).shortDelayOvertakesLong},
	{"Superseded", (*suite).superseded},
	{"ExternalMessages", (*suite).externalMessages},
	{"ExternalIdentical", (*suite).externalIdentical},
	{"ExternalIdenticalFIFO", (*suite).externalIdenticalFIFO},
	{"ExternalWithCopiedHeaders", (*suite).externalWithCopiedHeaders},
	{"ExternalLargeDelayed", (*suite).externalLargeDelayed},
	{"NamesOfPartitions", (*suite).namesOfPartitions},
	{"PriorityBound", (*suite).priorityBound},
	{"PriorityAfterBacklog", (*suite).priorityAfterBacklog},
	{"FreshFlowPastFailing", (*suite).freshFlow},
	{"Isolation", (*suite).isolation},
	{"Concurrency", (*suite).concurrency},
	{"Prefetch", (*suite).prefetch},
	{"Paused", (*suite).paused},
	{"Fairness", (*suite).fairness},
	{"SlowBacklog", (*suite).slowBacklog},
	{"ManyQueues", (*suite).manyQueues},
	{"HeadOfLine_UnservedFunction", withBacklog((*suite).pastUnservedFunction, smallBacklog)},
	{"HeadOfLine_BusyFunction", withBacklog((*suite).pastBusyFunction, smallBusyBacklog)},
	{"HeadOfLine_BusyFilter", withBacklog((*suite).pastBusyFilter, smallBacklog)},
	{"HeadOfLine_BlockedGroups", withBacklog((*suite).pastBlockedGroups, smallFIFOBacklog)},
	{"RateLimit_SpansWorkers", (*suite).rateLimitSpansWorkers},
	{"RateLimit_EveryQueueKind", (*suite).rateLimitOfEveryKind},
	{"RateLimit_GroupsDoNotBlockOthers", withBacklog((*suite).pastLimitedGroups, smallFIFOBacklog)},
	{"RateLimit_Bursts", (*suite).rateLimitBursts},
	{"Groups_TakeTurns", (*suite).groupsTakeTurns},
	{"Groups_FieldIsOptional", (*suite).groupFieldIsOptional},
	{"Groups_ConcurrencyDoesNotBlockOthers", withBacklog((*suite).pastGroupAtItsConcurrency, smallBacklog)},
	{"RateLimit_Refused", (*suite).rateLimitRefused},
	{"RateLimit_SpansExecutions", (*suite).routeRateSpansExecutions},
	{"RateLimit_SharedBurstAndChange", (*suite).routeRateBurstAndChange},
	{"RateLimit_GroupSpansExecutions", (*suite).groupRateSpansExecutions},
	{"Concurrency_SpansExecutions", (*suite).concurrencySpansExecutions},
	{"Order", (*suite).order},
	{"FIFOHolds", (*suite).fifoHolds},
	{"FIFOBackoffAdmin", (*suite).fifoBackoffAdmin},
	{"FIFOGroups", (*suite).fifoGroups},
	{"FIFOKeepsPlace", (*suite).fifoKeepsPlace},
	{"FIFOStopsDuringPublishes", (*suite).fifoStopsDuringPublishes},
	{"FIFOWorkerChurn", (*suite).fifoWorkerChurn},
	{"FIFOTimeout", (*suite).fifoTimeout},
	{"FIFOWorkerLost", (*suite).fifoWorkerLost},
	{"FIFOObserved", (*suite).fifoObserved},
	{"FIFOObservedBlocks", (*suite).fifoObservedBlocks},
	{"Blocked", (*suite).blocked},
	{"FIFORandom", (*suite).fifoRandom},
	{"Priority", (*suite).priority},
	{"PriorityIgnored", (*suite).priorityIgnored},
	{"OrderRefused", (*suite).orderRefused},
	{"Topic", (*suite).topicCopies},
	{"TopicNoSubscribers", (*suite).topicNoSubscribers},
	{"TopicRefused", (*suite).topicRefused},
	{"TopicDedup", (*suite).topicDedup},
	{"ObserverRetries", (*suite).observerRetries},
	{"ObserverReturns", (*suite).observerReturns},
	{"ObserverRemoved", (*suite).observerRemoved},
	{"ObserverConflict", (*suite).observerConflict},
	{"Group", (*suite).group},
	{"GroupMemberKilled", (*suite).groupMemberKilled},
	{"Listener", (*suite).listener},
	{"ListenerGone", (*suite).listenerGone},
	{"FanOut", (*suite).fanOut},
	{"TopicDeadLetters", (*suite).topicDeadLetters},
	{"Filters", (*suite).filters},
	{"FiltersOnly", (*suite).filtersOnly},
	{"FiltersBesideUnfiltered", (*suite).filtersBesideUnfiltered},
	{"Offline_StableNames", (*suite).stableNamesAreKept},
	{"Offline_FilterIsReplaced", (*suite).offlineFilterIsReplaced},
	{"HeadOfLine_OfflineFilter", withBacklog((*suite).pastOfflineFilter, smallBacklog)},
	{"Payload_Marked", (*suite).markedPayloads},
	{"Payload_UnreadableForSubscriber", (*suite).unreadableForSubscriber},
	{"Payload_UnreadableForRoute", (*suite).unreadableForRoute},
	{"FiltersChange", (*suite).filtersChange},
	{"FiltersRetry", (*suite).filtersRetry},
	{"FiltersOfGroup", (*suite).filtersOfGroup},
	{"FiltersPaused", (*suite).filtersPaused},
	{"FiltersOfMany", (*suite).filtersOfMany},
	{"FiltersOrder", (*suite).filtersOrder},
	{"FilterRefused", (*suite).filterRefused},
	{"Serial", (*suite).serial},
	{"GroupField", (*suite).groupField},
	{"GroupField_LargeNumbers", (*suite).largeGroupKeys},
	{"Options_UnsetKeepsFIFO", (*suite).unsetKeepsFIFO},
	{"Options_DefineKeepsOmittedFields", (*suite).defineKeepsOmittedFields},
	{"Options_RemovedWithObserver", (*suite).optionsRemovedWithObserver},
	{"GroupFieldKept", (*suite).groupFieldKept},
	{"InitialDelay", (*suite).initialDelay},
	{"DelayedOrder", (*suite).delayedOrder},
	{"BackoffTypes", (*suite).backoffTypes},
	{"BackoffOptions", (*suite).backoffOptions},
	{"Visibility", (*suite).visibility},
	{"PausedObserver", (*suite).pausedObserver},
	{"ObservedPriority", (*suite).observedPriority},
	{"JobRuns", (*suite).jobRuns},
	{"JobDefined", (*suite).jobDefined},
	{"JobRefused", (*suite).jobRefused},
	{"JobIsJSON", (*suite).jobIsJSON},
	{"JobWaits", (*suite).jobWaits},
	{"JobConcurrency", (*suite).jobConcurrency},
	{"JobOrder", (*suite).jobOrder},
	{"JobTimeout", (*suite).jobTimeout},
	{"JobRetryLimit", (*suite).jobRetryLimit},
	{"JobPriority", (*suite).jobPriority},
	{"JobNamespaces", (*suite).jobNamespaces},
	{"JobQueueRemoved", (*suite).jobQueueRemoved},
	{"Scheduled", (*suite).scheduled},
	{"Expiry_EveryQueueKind", (*suite).expiryOfEveryKind},
	{"Expiry_SparesStartedMessages", (*suite).expirySparesStarted},
	{"Scheduled_RefusedInRemoteFIFO", (*suite).scheduledInFIFO},
	{"Scheduled_JoinsEndOfGroup", (*suite).scheduledJoinsEnd},
	{"Scheduled_IsNotDivertedBeforeDue", (*suite).scheduledNotDiverted},
	{"Scheduled_JoinsEndOfSubscriberGroup", (*suite).scheduledJoinsSubscriberEnd},
	{"Redrive_JoinsEndOfSubscriberGroup", (*suite).redriveJoinsSubscriberEnd},
	{"Redrive_KeepsOrderOrIsRefused", (*suite).redriveKeepsOrderOrIsRefused},
	{"Unique_ScheduledIsRefusedInFIFO", (*suite).uniqueScheduledFIFO},
	{"Edit_JoinsEndOfGroup", (*suite).editJoinsEnd},
	{"ScheduledPast", (*suite).scheduledPast},
	{"ScheduleRefused", (*suite).scheduleRefused},
	{"ScheduledAdmin", (*suite).scheduledAdmin},
	{"Cron_TicksOnce", (*suite).cronTicksOnce},
	{"Cron_SkipsWhilePending", (*suite).cronSkipsWhilePending},
	{"DelayedAdmin", (*suite).delayedAdmin},
	{"Unique_HeldWhilePending", (*suite).uniqueHeldWhilePending},
	{"Unique_Released", (*suite).uniqueReleased},
	{"Unique_SuccessorInFIFO", (*suite).uniqueSuccessorFIFO},
	{"Declaration_RegroupsBacklog", (*suite).declarationRegroupsBacklog},
	{"Declaration_OnceFieldCoversBacklog", (*suite).declarationOnceFieldCoversBacklog},
	{"Unique_Redrive", (*suite).uniqueRedrive},
	{"Unique_Replace", (*suite).uniqueReplace},
	{"Unique_RedrivesBlockerOfHolder", (*suite).uniqueRedriveBlocker},
	{"Unique_Scope", (*suite).uniqueScope},
	{"Control_PauseAndResume", (*suite).pauseAndResume},
	{"Control_PeekChangesNothing", (*suite).peekChangesNothing},
	{"List_ReadyAndRunning", (*suite).listReadyAndRunning},
	{"List_Delayed", (*suite).listDelayed},
	{"List_DeadLettersKeepStackAndFunction", (*suite).deadLettersKeepStackAndFunction},
	{"Control_PurgeKeepsRunningAndDelayed", (*suite).purgeKeepsRunningAndDelayed},
	{"Control_PurgeKeepsToItsCount", (*suite).purgeKeepsToItsCount},
	{"Control_PurgeRetries", (*suite).purgeRetries},
	{"Control_CancelRetry", (*suite).cancelRetry},
	{"Capabilities", (*suite).capabilities},
	{"ExecutionClosed", (*suite).executionClosed},
	{"ExecutionCancelled", (*suite).executionCancelled},
	{"ExecutionRepeatsReceipt", (*suite).executionRepeatsReceipt},
	{"ExecutionRedriven", (*suite).executionRedriven},
	{"ExecutionAbandoned", (*suite).executionAbandoned},
	{"ExecutionAbandonedWhileOpen", (*suite).executionAbandonedWhileOpen},
	{"Items_SkipIsFinal", (*suite).skipIsFinal},
	{"Items_SkipRacesRedrive", (*suite).skipRacesRedrive},
	{"Items_FailedRunExpires", (*suite).failedRunExpires},
	{"Items_ExpiryFreesWaitingMessages", (*suite).expiryFreesWaitingMessages},
	{"Items_FinalIsNeverSkipped", (*suite).finalIsNeverSkipped},
	{"Items_DroppedFail", (*suite).droppedItemsFail},
	{"Budget_SkipsLast", (*suite).budgetSkipsLast},
	{"Budget_NeedsSuccess", (*suite).budgetNeedsSuccess},
	{"Budget_OfOtherStage", (*suite).budgetOfOtherStage},
	{"Budget_InPagedScan", (*suite).budgetInPagedScan},
	{"Budget_SurvivesOutage", (*suite).budgetSurvivesOutage},
	{"Budget_AfterPartialRedrive", (*suite).budgetAfterPartialRedrive},
	{"Budget_WaitsForClose", (*suite).budgetWaitsForClose},
	{"Budget_WithBlock", (*suite).budgetWithBlock},
	{"Budget_WithDivert", (*suite).budgetWithDivert},
	{"ExecutionDelayCancelled", (*suite).executionDelayCancelled},
	{"ExecutionPaused", (*suite).executionPaused},
	{"ExecutionSummary", (*suite).executionSummary},
	{"FollowUps_Once", (*suite).followUpsOnce},
	{"FollowUps_KeepOrderAndOptions", (*suite).followUpsKeepOrderAndOptions},
	{"FollowUps_Many", (*suite).followUpsMany},
	{"FollowUps_Refused", (*suite).followUpsRefused},
	{"FollowUps_HaveLimitsOfPublishes", (*suite).followUpsHaveLimitsOfPublishes},
	{"Late_BecomesFailedItem", (*suite).lateBecomesFailedItem},
	{"Late_KeepsInnerJoinWaiting", (*suite).lateKeepsInnerJoinWaiting},
	{"Late_AfterSuccess", (*suite).lateAfterSuccess},
	{"Late_HeldCannotBeRedriven", (*suite).lateHeldCannotBeRedriven},
	{"Late_Refused", (*suite).lateRefused},
	{"Late_Input", (*suite).lateInput},
	{"Join_Nested", (*suite).joinNested},
	{"Join_OversizedResult", (*suite).joinOversizedResult},
	{"Join_Invalid", (*suite).joinInvalid},
	{"Ending_FinalOfClose", (*suite).finalOfClose},
	{"Ending_Refused", (*suite).endingRefused},
	{"Ending_CannotBeForged", (*suite).finalCannotBeForged},
	{"JobEnd_PerOutcome", (*suite).jobEndPerOutcome},
	{"JobEnd_AfterWorkerLoss", (*suite).jobEndAfterWorkerLoss},
	{"JobEnd_OfDeletedJobs", (*suite).jobEndOfDeletedJobs},
	{"Labels_ReachRun", (*suite).labelsReachRun},
	{"Labels_OfFirstMessage", (*suite).labelsOfFirstMessage},
	{"OnEnd_InEachShard", (*suite).endJobInEachShard},
	{"OnEnd_PerOutcome", (*suite).endJobPerOutcome},
	{"OnEnd_NotDuringRedrive", (*suite).endJobNotDuringRedrive},
	{"OnEnd_AfterCancel", (*suite).endJobAfterCancel},
	{"OnEnd_AfterFailureAndCancel", (*suite).endJobAfterFailureAndCancel},
	{"OnEnd_HeldAfterCancel", (*suite).endJobHeldAfterCancel},
	{"OnEnd_HeldUntilTimeout", (*suite).endJobHeldUntilTimeout},
	{"OnEnd_HeldUntilWorkerIsLost", (*suite).endJobHeldUntilLoss},
	{"OnEnd_FailureDuringWait", (*suite).failureDuringWait},
	{"OnEnd_FailureResumedByTimeout", (*suite).failureResumedByTimeout},
	{"Deadline_KeepsDeadLetters", (*suite).deadlineKeepsDeadLetters},
	{"Deadline_EndsWaitOfFailedRun", (*suite).deadlineEndsWaitOfFailedRun},
	{"Signal_Late", (*suite).signalLate},
	{"Signal_Early", (*suite).signalEarly},
	{"Signal_Timeout", (*suite).signalTimeout},
	{"Signal_ToFailedRun", (*suite).signalToFailedRun},
	{"Signal_DoesNotPostponeSkips", (*suite).signalDoesNotPostponeSkips},
	{"Signal_Refused", (*suite).signalRefused},
	{"Signal_TakenOnce", (*suite).signalTakenOnce},
	{"Signal_Queue", (*suite).signalQueue},
	{"Signal_FirstOfSeveral", (*suite).signalFirstOfSeveral},
	{"Signal_PeekedAndTaken", (*suite).signalPeekedAndTaken},
	{"Signal_Replaced", (*suite).signalReplaced},
	{"Signal_ReplacedForGate", (*suite).signalReplacedForGate},
	{"Start_Refused", (*suite).startRefused},
	{"Start_Rerun", (*suite).startRerun},
	{"Start_Deadline", (*suite).startDeadline},
	{"Result_CancelledWithExecution", (*suite).cancelledHandle},
	{"Once_Ring", (*suite).onceRing},
	{"Once_CoversFirstMessageOfQueue", (*suite).onceInNewQueue},
	{"Once_Refused", (*suite).onceRefused},
	{"Backpressure_InCycle", withWaitingRoute((*suite).backpressureInCycle)},
	{"Backpressure_OfFailingStage", (*suite).backpressureOfFailingStage},
	{"Result_Job", (*suite).resultOfJob},
	{"Result_Details", (*suite).resultDetails},
	{"Result_Retries", (*suite).resultOfRetries},
	{"Result_FIFORetries", (*suite).resultOfFIFORetries},
	{"Result_Oversized", (*suite).resultOversized},
	{"Result_AfterRedrive", (*suite).resultAfterRedrive},
	{"Result_Cancellation", (*suite).resultOfCancellation},
	{"Result_ChosenID", (*suite).resultOfChosenID},
	{"Result_PerNamespace", (*suite).resultPerNamespace},
	{"Result_NotKept", (*suite).resultNotKept},
	{"Wait_HoldsReply", (*suite).waitHoldsReply},
	{"AllExecutions_Served", (*suite).allExecutionsServed},
	{"AllExecutions_Closed", (*suite).allExecutionsClosed},
	{"ExecutionSimilarIDs", (*suite).executionSimilarIDs},
	{"Wait_NeverEarly", (*suite).waitNeverEarly},
	{"Wait_ExplainsBlocked", (*suite).waitExplainsBlocked},
	{"Wait_CoversScheduled", (*suite).waitCoversScheduled},
}

// serialCases restart or disconnect the mesh, so they run one at a time. Diverted is included
// because it checks the order of dead letters, which changes if another case makes the broker close
// the connection during a listing. Three Control cases are included because a search for a message ID
// reads the remote queues of other cases.
var serialCases = []testCase{
	{"Diverted", (*suite).diverted},
	{"Retention_CountsMissedMessages", (*suite).retentionCountsMissed}, // runs before the other restarts, which would delay the expiry that it waits for
	{"Control_EveryQueueKind", (*suite).controlsOfEveryKind},
	{"Control_CancelRunning", (*suite).cancelRunning},
	{"Control_CancelStored", (*suite).cancelStored},
	{"Wait_WithoutShards", (*suite).waitWithoutShards},
	{"Disconnect", (*suite).disconnect},
	{"DisconnectInFlight", (*suite).disconnectInFlight},
	{"DisconnectAfterOutcome", (*suite).disconnectAfterOutcome},
	{"RetryLimitOverRestart", (*suite).retryLimitOverRestart},
	{"BacklogOverRestart", (*suite).backlogOverRestart},
	{"AcknowledgedOverRestart", (*suite).acknowledgedOverRestart},
	{"LongHandlerOverRestart", (*suite).longHandlerOverRestart},
	{"TopicOverRestart", (*suite).topicOverRestart},
	{"JobsOverRestart", (*suite).jobsOverRestart},
	{"Result_OverRestart", (*suite).resultOverRestart},
	{"Join_OverRestart", (*suite).joinOverRestart},
	{"ScheduledOverRestart", (*suite).scheduledOverRestart},
	{"Scheduled_KeepsPositionOverRestart", (*suite).scheduledPositionOverRestart},
	{"Edit_KeepsPositionOverRestart", (*suite).editPositionOverRestart},
	{"Scheduled_StaysBehindEditOverRestart", (*suite).scheduledBehindEditOverRestart},
	{"Unique_OverRestart", (*suite).uniqueOverRestart},
	{"Unique_Successor", (*suite).uniqueSuccessor},
	{"Start_OverRestart", (*suite).startOverRestart},
	{"JobEnd_OverRestart", (*suite).jobEndOverRestart},
	{"State_OverRestart", (*suite).stateOverRestart},
	{"OnEnd_OverRestart", (*suite).endJobOverRestart},
	{"OnEnd_HeldAfterMessageCancel", (*suite).endJobHeldAfterMessageCancel},
	{"OnEnd_HeldOverRestart", (*suite).endJobHeldOverRestart},
	{"OnEnd_HeldForHandlerOfPreviousOwner", (*suite).endJobHeldForInheritedHandler},
	{"Signal_OverRestart", (*suite).signalOverRestart},
	{"Signal_QueueOverRestart", (*suite).signalQueueOverRestart},
	{"Once_OverRestart", (*suite).onceOverRestart},
	{"Backpressure_OverRestart", withWaitingRoute((*suite).backpressureOverRestart)},
	{"Expiry_OverRestart", (*suite).expiryOverRestart},
	{"FIFOOverRestart", (*suite).fifoOverRestart},
	{"RateLimit_GroupOverRestart", (*suite).groupRateOverRestart},
	{"Concurrency_OverRestart", (*suite).concurrencyOverRestart},
	{"Options_SurviveRestart", (*suite).optionsSurviveRestart},
	{"BlockedOverRestart", (*suite).blockedOverRestart},
	{"Items_BlockedOverRestart", (*suite).blockedExecutionOverRestart},
	{"FiltersOverRestart", (*suite).filtersOverRestart},
	{"Control_PausedOverRestart", (*suite).pausedOverRestart},
	{"ClosedOverRestart", (*suite).closedOverRestart},
	{"DeadLetterRetention", (*suite).deadLetterRetention},
}

// Run runs the suite. Most cases run in parallel, each with its own queues. The cases that disrupt
// the mesh run afterwards, one at a time. With `go test -short`, only the core cases run.
func Run(t *testing.T, target Target) {
	if target.Restart == nil || target.Disconnect == nil || target.SuspendRetry == nil || target.Capabilities.ExternalProducers != (target.Put != nil) {
		t.Fatal("the target must set Restart, Disconnect and SuspendRetry, and must set Put exactly if the broker supports external producers")
	}
	if testing.Short() {
		RunCore(t, target)
		return
	}
	run(t, target, parallelCases, serialCases)
}

// Cases yields the name and function of every case, for callers that run each case on its own mesh. Under
// `go test -short`, it yields only the core cases.
func Cases(yield func(name string, run func(*testing.T, Target)) bool) {
	all := slices.Concat(parallelCases, serialCases)
	if testing.Short() {
		all = filterCoreCases(all)
	}
	for _, c := range all {
		if !yield(c.name, func(t *testing.T, target Target) { c.test(newSuite(t, target, c.name)) }) {
			return
		}
	}
}

func run(t *testing.T, target Target, together, alone []testCase) {
	t.Run("Parallel", func(t *testing.T) {
		for _, c := range together {
			t.Run(c.name, func(t *testing.T) {
				t.Parallel()
				c.test(newSuite(t, target, c.name))
			})
		}
	})
	for _, c := range alone {
		t.Run(c.name, func(t *testing.T) { c.test(newSuite(t, target, c.name)) })
	}
}

// delayCases names the cases that involve delayed messages.
var delayCases = []string{
	"Failed", "RetryLimit", "Backoff", "Redrive", "Headers", "Counters", "Largest", "ShortDelayOvertakesLong", "FreshFlowPastFailing", "FIFOKeepsPlace",
	"ObserverRetries", "FiltersRetry", "InitialDelay", "DelayedOrder", "JobRetryLimit", "DelayedAdmin", "Capabilities", "ExecutionClosed", "ExecutionCancelled",
	"Disconnect", "RetryLimitOverRestart", "ExternalMessages", "ExternalIdentical", "ExternalLargeDelayed", "BackoffTypes", "BackoffOptions", "Snooze",
}

// RunDelayCases runs only the cases that involve delayed messages. Use it to test another delay
// mode of a broker that passes the whole suite.
func RunDelayCases(t *testing.T, target Target) {
	run(t, target, filterDelayCases(parallelCases), filterDelayCases(serialCases))
}

func filterDelayCases(all []testCase) []testCase {
	return slices.DeleteFunc(slices.Clone(all), func(c testCase) bool { return !slices.Contains(delayCases, c.name) })
}

// longestExecutionID has the maximum length of an execution ID.
var longestExecutionID = strings.Repeat("x", 64)
