package brokertest

import (
	"slices"
	"testing"
)

// coreCases names the cases that Run selects under `go test -short`. CI runs them on every real broker. They cover
// the features that depend on the driver, and omit large backlogs and logic that is the same on every broker.
var coreCases = []string{
	// Publishing and encoding.
	"PublishAck", "PipelinedOrder", "Dedup", "Headers", "Names", "TopicNames", "LongNames", "Largest", "ExternalMessages",
	// Delivery and outcomes.
	"OneConsumerPerMessage", "Acknowledged", "Rejected", "Incomplete", "WorkerLost", "Concurrency", "JobRuns", "Result_Job",
	"Incompatible_FIFO", "Incompatible_Grace",
	// Retries and delays.
	"Failed", "RetryLimit", "Backoff", "ShortDelayOvertakesLong", "Scheduled", "DelayedAdmin",
	// Dead letters.
	"DeadLetter", "DeadLettersByExecution", "Redrive", "Discard",
	// Ordering.
	"Order", "FIFOHolds", "FIFOGroups", "FIFOKeepsPlace", "Blocked", "Priority",
	// Topics.
	"Topic", "ObserverRetries", "ObserverReturns", "ObserverRemoved", "Group", "TopicDeadLetters", "Offline_StableNames", "Payload_UnreadableForSubscriber",
	// Inspection and purging.
	"Capabilities", "Counters", "Control_PeekChangesNothing", "Control_PurgeKeepsRunningAndDelayed",
	// Executions.
	"ExecutionClosed", "ExecutionCancelled", "ExecutionSimilarIDs", "ExecutionRedriven", "ExecutionAbandoned", "ExecutionRepeatsReceipt",
	"FollowUps_Once", "FollowUps_KeepOrderAndOptions", "Join_Nested", "Ending_FinalOfClose", "OnEnd_InEachShard", "OnEnd_PerOutcome",
	"JobEnd_PerOutcome", "Labels_ReachRun",
	"Budget_SkipsLast", "Budget_SurvivesOutage", "Signal_Queue", "Signal_Replaced", "Signal_Timeout", "Items_FailedRunExpires",
	// Disconnects and restarts.
	"Disconnect", "DisconnectInFlight", "RetryLimitOverRestart", "BacklogOverRestart", "AcknowledgedOverRestart", "FIFOOverRestart",
}

// RunCore runs the core cases. It fails if coreCases names a case that does not exist.
func RunCore(t *testing.T, target Target) {
	all := slices.Concat(parallelCases, serialCases)
	for _, name := range coreCases {
		if !slices.ContainsFunc(all, func(c testCase) bool { return c.name == name }) {
			t.Fatalf("the core case %q does not exist; update coreCases", name)
		}
	}
	run(t, target, filterCoreCases(parallelCases), filterCoreCases(serialCases))
}

func filterCoreCases(all []testCase) []testCase {
	return slices.DeleteFunc(slices.Clone(all), func(c testCase) bool { return !slices.Contains(coreCases, c.name) })
}
