package wire

import (
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// ExecutionsRequest lists the executions that have started, including the summaries of those that have ended.
type ExecutionsRequest struct {
	// State selects the executions in one state. The default is all.
	State protocol.ExecutionState `json:"state,omitempty"`
	// Newest sorts by start time, newest first, instead of by id.
	Newest bool `json:"newest,omitempty"`
	// After is the SortKey of the last execution on the previous page.
	After string `json:"after,omitempty"`
	Limit int    `json:"limit,omitempty"` // the default and the maximum are 1,000
	// Applications selects the executions of these applications.
	Applications Applications `json:"applications,omitempty"`
	// Prefix selects the executions whose ids start with it.
	Prefix string `json:"prefix,omitempty"`
	// Labels selects the executions that have all of these labels.
	Labels protocol.Labels `json:"labels,omitempty"`
}

// SortKey returns the position of an execution in the listing that q requests.
func (q *ExecutionsRequest) SortKey(execution string, started time.Time) string {
	if !q.Newest {
		return execution
	}
	return strconv.FormatInt(math.MaxInt64-started.UnixNano(), 10) + "-" + execution
}

// ParseAfter returns the arguments of SortKey from which After was made. started is zero unless Newest is set.
func (q *ExecutionsRequest) ParseAfter() (execution string, started time.Time, _ error) {
	if !q.Newest || q.After == "" {
		return q.After, time.Time{}, nil
	}
	digits, execution, _ := strings.Cut(q.After, "-")
	n, err := strconv.ParseInt(digits, 10, 64)
	if err != nil {
		return "", time.Time{}, protocol.Errorf(protocol.CodeInvalidArgs, "invalid after %.64q: pass the field next of the previous page, and keep the order", q.After)
	}
	return execution, time.Unix(0, math.MaxInt64-n), nil
}

// PruneRequest deletes finished executions and kept results before their retention ends. It never deletes a failed execution
// that can be resumed. An id stays taken until 130 s after the end of its execution.
type PruneRequest struct {
	// Applications selects the executions of these applications, and the results in their queues. The default is all.
	Applications Applications `json:"applications,omitempty" audit:"applications"`
	// OlderThanMs spares what has ended more recently. It must be positive, so that an empty request deletes nothing.
	OlderThanMs int64  `json:"older_than_ms" audit:"older_than_ms"`
	Actor       string `json:"actor,omitempty"`
}

// PruneAdvice is the remedy that every refusal for lack of memory or storage names.
const PruneAdvice = "delete finished executions and results with `waybill execution prune --application NAME --older-than 12h`"

// PruneReply gives the numbers of deleted executions and results.
type PruneReply struct {
	Executions int64 `json:"executions" audit:"executions,always"`
	Results    int64 `json:"results" audit:"results"`
}

// ExecutionsPage is a page of the executions in the shards of one router.
type ExecutionsPage struct {
	ShardCoverage
	Executions []protocol.ExecutionStatus `json:"executions"`
	More       bool                       `json:"more,omitempty"`
}

// Verbs that concern one execution. See OwnerSubject.
const (
	// VerbExecution passes a client's request to the router shard that owns the execution: ExecutionRequest →
	// protocol.ExecutionStatus.
	VerbExecution = "execution"
	// VerbStoredStart reads the request that started an execution from that shard: ExecutionRequest →
	// clientwire.ExecutionStartRequest.
	VerbStoredStart = "stored-start"
	// VerbHoldings is sent by that shard to its retry shard and its DLQ shard: HoldingsRequest → HoldingsReply.
	VerbHoldings = "holdings"
	// VerbEmptied notifies that shard that a retry or DLQ shard has removed the last message of a queue. The body
	// is the queue's name. It is only a hint, and has no reply.
	VerbEmptied = "emptied"
	// VerbDiscarded sends a DiscardedHint from a DLQ shard to that shard. It has no reply.
	VerbDiscarded = "discarded"
)

// VerbPrune passes a request to each router shard: PruneRequest → PruneReply.
const VerbPrune = "prune"

// MaxNamedItems is the number of a queue's failed items beyond which a router shard may keep only a count.
const MaxNamedItems = 1000

// DiscardedHint lists dead letters that no longer exist, so that their router shard can forget their ids.
type DiscardedHint struct {
	Queue string               `json:"queue"`
	IDs   []protocol.MessageID `json:"ids"`
}

// ExecutionRequest changes the state of an execution, if one of the fields for that is set, and requests its status.
type ExecutionRequest struct {
	Execution string `json:"execution" audit:"execution"`
	// Close closes the execution with an ending, which may be empty.
	Close       *clientwire.Ending `json:"close,omitempty"`
	Cancel      bool               `json:"cancel,omitempty"`
	CancelledBy string             `json:"cancelled_by,omitempty"`
	WaitMs      int64              `json:"wait_ms,omitempty"`
	// Signal is a valid request whose value is in canonical form.
	Signal *clientwire.ExecutionSignalRequest `json:"signal,omitempty"`
	// RequestID is the clientwire.HeaderRequestID of Signal.
	RequestID string `json:"request_id,omitempty"`
	// Skip and SkipAll are the selection of a clientwire.ExecutionSkipRequest.
	Skip    []protocol.MessageID `json:"skip,omitempty"`
	SkipAll bool                 `json:"skip_all,omitempty"`
	// SkipDryRun and SkipSnapshot are its DryRun and Snapshot.
	SkipDryRun   bool   `json:"skip_dry_run,omitempty"`
	SkipSnapshot string `json:"skip_snapshot,omitempty"`
	// Start creates the execution. For a rerun, it is the stored request with RerunOf set.
	Start *clientwire.ExecutionStartRequest `json:"start,omitempty"`
	// User is the authenticated sender, who owns an execution that the request creates.
	User string `json:"user,omitempty"`
	// Sender is the record of User. The shard looks it up.
	Sender *User `json:"-"`
	// Input and Result are those of clientwire.ExecutionStatusRequest.
	Input  bool `json:"input,omitempty"`
	Result bool `json:"result,omitempty"`
	// Minimal allows the short status that clientwire.HeaderPrefer describes.
	Minimal bool `json:"minimal,omitempty"`
}

// EndingMessage is a validated message of a clientwire.Ending.
type EndingMessage struct {
	Queue   string `json:"queue"`   // full name
	Message []byte `json:"message"` // as message.Decode reads it
}

// HoldingsRequest counts the messages of an execution in a retry or DLQ shard.
type HoldingsRequest struct {
	Execution string `json:"execution"`
	// Run is ExecutionRecord.Started. The request ignores the skipped dead letters of other runs with the same id. It
	// is 0 once the execution has ended, unless that was cancelled, so that its own are ignored too.
	Run int64 `json:"run,omitempty"`
	// Confirm counts only after a commit, which proves that the shard has no newer owner.
	Confirm bool `json:"confirm,omitempty"`
	// Purge first discards the messages, and Forget deletes the empty queues. Both imply Confirm.
	Purge  bool `json:"purge,omitempty"`
	Forget bool `json:"forget,omitempty"`
	// Expires is when Purge and Forget become invalid, because the id could belong to a new execution.
	Expires time.Time `json:"expires,omitzero"`
}

// RedriveGap is the longest pause between two batches of a redrive that counts as in progress.
const RedriveGap = 3 * time.Second

// HoldingsReply is the reply to HoldingsRequest.
type HoldingsReply struct {
	// Bytes is the size of the headers and payloads of all messages.
	Bytes  int64              `json:"bytes,omitempty"`
	Routes map[string]Holding `json:"routes,omitempty"`
	// IsRedriving reports that a redrive is between two batches, and may select further dead letters of the execution.
	IsRedriving bool `json:"is_redriving,omitempty"`
}

// Holding counts the messages of one queue in a retry or DLQ shard.
type Holding struct {
	Stored    int64 `json:"stored,omitempty"`    // delayed messages or dead letters
	Returning int64 `json:"returning,omitempty"` // in handover to the router shard
	Discarded int64 `json:"discarded,omitempty"` // this field and Lost are totals
}

// ForgetOptionsRequest deletes the registry's queue options of an execution that has ended. Options that were changed
// at or after Before are kept.
type ForgetOptionsRequest struct {
	Execution string    `json:"execution"`
	Before    time.Time `json:"before"`
}

// ExecutionKeyPrefix precedes an execution id in the key of its ExecutionRecord in its router shard's ledger.
const ExecutionKeyPrefix = "execution/"

// ExecutionRecord is the stored state of an execution. Times are in Unix milliseconds.
type ExecutionRecord struct {
	State   protocol.ExecutionState `json:"state"`
	Started int64                   `json:"started"`
	Closed  int64                   `json:"closed,omitempty"`
	Ended   int64                   `json:"ended,omitempty"`
	// Application is protocol.ExecutionStatus.Application. It is set with Started and never changes.
	Application string `json:"application,omitempty"`
	// Abandoned is protocol.ExecutionStatus.Abandoned.
	Abandoned bool `json:"abandoned,omitempty"`
	// HasForeign means that a remote broker may also have messages without a record, such as those of other programs.
	HasForeign bool `json:"has_foreign,omitempty"`
	// Removals describes, by route, the messages that operators have removed from a broker that did not identify them.
	Removals map[string]Removals `json:"removals,omitempty"`
	// Purge describes the latest purge of the execution's queues, for the cause of a failure.
	Purge string `json:"purge,omitempty"`
	// Elsewhere means that the retry or DLQ shard may have state of the execution, whatever the counters show.
	Elsewhere bool `json:"elsewhere,omitempty"`
	// Final is the final stage of a close, until all other messages have finished. It then becomes a held message.
	Final *EndingMessage `json:"final,omitempty"`
	// CloseDigest identifies the ending of a close, if it had one.
	CloseDigest string `json:"close_digest,omitempty"`
	// OmitsResults means that results for that final stage were not kept.
	OmitsResults bool `json:"omits_results,omitempty"`
	// OnEnd is the on_end job without its id and payload. Outcomes counts the outcomes so far.
	OnEnd    *EndingMessage `json:"on_end,omitempty"`
	Outcomes int64          `json:"outcomes,omitempty"`
	// FailedItems is the number of failed items with which the execution has failed.
	FailedItems int64 `json:"failed_items,omitempty"`
	// OverBudget holds, by route, the key of the newest failure record that has exceeded the route's failure budget.
	OverBudget map[string]uint64 `json:"over_budget,omitempty"`
	// ResumableMs is how long a failure can be resumed, or 0 for the default. Expired is when that has ceased.
	ResumableMs int64 `json:"resumable_ms,omitempty"`
	Expired     int64 `json:"expired,omitempty"`
	// KeepsDeadLetters means that dead letters outlive the execution's summary, because it has expired or missed its deadline.
	KeepsDeadLetters bool `json:"keeps_dead_letters,omitempty"`
	// ItemCounts and Failures are part of the summary. ItemCounts is like Summary, for the failed and skipped counts.
	ItemCounts map[string][2]int64   `json:"item_counts,omitempty"`
	Failures   []protocol.FailedItem `json:"failures,omitempty"`
	// Edges holds the pairs of routes of which the first has emitted messages to the second.
	Edges [][2]string `json:"edges,omitempty"`
	// Members holds the pairs of routes of which the first has had the message of a join, and the second a member of it.
	Members [][2]string `json:"members,omitempty"`
	// Summary is set once no message remains or can arrive. It holds the published, acknowledged, failed and
	// discarded counts by route, and their totals under "".
	Summary map[string][4]int64 `json:"summary,omitempty"`
	// StartDigest identifies the start request that created the execution. It is empty if a publish did.
	StartDigest string `json:"start_digest,omitempty"`
	// User is the user whose share holds the execution, its follow-ups and its results.
	User string `json:"user,omitempty"`
	// SkippedUsage is the usage of the dead letters that are kept with the summary.
	SkippedUsage Usage `json:"skipped_usage,omitzero"`
	// TakesSignals means that the execution began with the feature format.SignalQueues. Otherwise, its waits only peek.
	TakesSignals bool `json:"takes,omitempty"`
	// UntakenSignals is part of the summary.
	UntakenSignals protocol.SignalCounts `json:"untaken_signals,omitempty"`
	// HasFinal means that the start or the close had a final stage.
	HasFinal bool `json:"has_final,omitempty"`
	// RetentionMs is how long the summary is kept, or 0 for the default.
	RetentionMs int64 `json:"retention_ms,omitempty"`
	// Timings holds the durations of the acknowledged attempts, by route.
	Timings map[string]*RouteTiming `json:"timings,omitempty"`
	// Labels, in the form of protocol.Labels.String, and Correlation are added to the execution's messages.
	Labels      string `json:"labels,omitempty"`
	Correlation string `json:"correlation,omitempty"`
	// StateValue is that of protocol.ExecutionStatus. It is base64, because JSON's escapes could enlarge it sixfold.
	StateValue []byte `json:"state_value,omitempty"`
	// These fields are those of protocol.ExecutionStatus.
	FinalRoute string             `json:"final_route,omitempty"`
	Deadline   int64              `json:"deadline,omitempty"`
	RerunOf    string             `json:"rerun_of,omitempty"`
	TraceID    string             `json:"trace_id,omitempty"`
	Reason     protocol.EndReason `json:"reason,omitempty"`
	Cause      string             `json:"cause,omitempty"`
}

// RouteTiming summarizes the acknowledged attempts of one route of an execution.
type RouteTiming struct {
	First  int64 `json:"first"` // the earliest start, in Unix milliseconds
	Last   int64 `json:"last"`  // the latest end
	Micros int64 `json:"us"`    // the sum of the durations
}

// CheckWait returns INVALID_ARGS unless a router may hold back a status for waitMs milliseconds.
func CheckWait(waitMs int64) error {
	if limit := clientwire.MaxExecutionWait.Milliseconds(); waitMs < 0 || waitMs > limit {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid wait_ms %d: must be from 0 to %d; repeat the request to wait longer", waitMs, limit)
	}
	return nil
}

// Removals explains items of one route that are missing from its broker.
type Removals struct {
	// Messages is the number of removed messages whose items have not failed yet.
	Messages int64 `json:"messages,omitempty"`
	// Requests is the number of requests whose result is unknown.
	Requests int64 `json:"requests,omitempty"`
}
