package wire

// VerbAudit requests an audit from the owner of a router, retry or DLQ shard: Empty →
// LedgerAudit. The owner checks every message in the shard's ledger (its log and message state).
const VerbAudit = "audit"

// LedgerAudit compares a ledger's counters with its stored messages at one log position.
type LedgerAudit struct {
	Ledger  string `json:"ledger"`
	Seq     uint64 `json:"seq"`     // sequence of the newest commit
	Queues  int    `json:"queues"`  // number of queues checked
	Entries int64  `json:"entries"` // number of entries checked
	// LowWatermark is the stream sequence of the oldest commit that is still needed.
	LowWatermark uint64 `json:"low_watermark,omitempty"`
	// Gaps lists up to MaxAuditGaps queues whose counters disagree with their contents. MoreGaps is
	// the number of further gaps.
	Gaps     []AuditGap `json:"gaps,omitempty"`
	MoreGaps int        `json:"more_gaps,omitempty"`
	// Routes holds totals by route: a queue's name without its execution (pipeline run) ID. The
	// keys are the same as in Stats.Routes.
	Routes    map[string]AuditRoute `json:"routes,omitempty"`
	Sending   []AuditHandovers      `json:"sending,omitempty"`   // handovers (numbered message transfers) to other ledgers
	Receiving []AuditHandovers      `json:"receiving,omitempty"` // handovers from other ledgers
	// OnBrokers lists up to MaxAuditGaps queues that have messages or counters on a remote broker,
	// the most severe first.
	OnBrokers []AuditOnBroker `json:"on_brokers,omitempty"`
	// UnavailableBrokers lists the brokers that could not be queried.
	UnavailableBrokers []string `json:"unavailable_brokers,omitempty"`
}

// AuditOnBroker compares the counters of a queue with the messages on its remote brokers. A
// shortfall means that the brokers hold fewer messages than the counters imply. Broker is empty if
// the queue no longer uses a remote broker but still has an Unverified count.
type AuditOnBroker struct {
	Queue  string `json:"queue"`
	Broker string `json:"broker"`
	// In is the number of messages that the mesh wrote to the broker. Out is the number that it
	// removed.
	In  int64 `json:"in"`
	Out int64 `json:"out"`
	// Stored is the number of ready, in-flight, delayed and dead messages on the broker.
	Stored int64 `json:"stored"`
	// Missing is the unexplained shortfall that has outlasted the confirmation window, the time for
	// which a broker's counts may lag.
	Missing int64 `json:"missing,omitempty"`
	// Pending is the shortfall that is too recent to be confirmed. Its confirmation window ends in
	// ConfirmInMs.
	Pending     int64 `json:"pending,omitempty"`
	ConfirmInMs int64 `json:"confirm_in_ms,omitempty"`
	// Unverified is the lasting shortfall that need not be a loss: a router crash may have lost
	// counter updates, or the broker is configured as having consumers outside Waybill. It excludes
	// what an operator has accepted.
	Unverified int64 `json:"unverified,omitempty"`
	// Uncertain reports that counter updates may have been lost.
	Uncertain bool `json:"uncertain,omitempty"`
	// Approximate reports that messages moved during the comparison.
	Approximate bool `json:"approximate,omitempty"`
}

// Results of AuditOnBroker.Status.
const (
	AuditBalanced     = "balanced"
	AuditInconclusive = "inconclusive"
	AuditMissing      = "missing"
)

// Status returns the result of the comparison. A broker that holds more messages than expected is
// normally balanced, because duplicates and other programs' writes add messages without losing any.
// If Uncertain is set and Approximate is not, any difference makes the result inconclusive.
func (a *AuditOnBroker) Status() string {
	switch {
	case a.Missing > 0:
		return AuditMissing
	case a.Pending > 0, a.Unverified > 0, a.Uncertain && !a.Approximate && a.Difference() != 0:
		return AuditInconclusive
	}
	return AuditBalanced
}

// VerbAcceptLoss makes a router shard record that an operator accepts a confirmed loss of messages:
// AcceptLossRequest → AcceptLossReply.
const VerbAcceptLoss = "accept-loss"

// AcceptLossRequest accepts the missing and unverified messages of remote queues.
type AcceptLossRequest struct {
	Queue string `json:"queue,omitempty"` // as in AuditOnBroker; empty selects all queues
	Actor string `json:"actor,omitempty"` // for the router's log
}

// AcceptLossReply gives the numbers of messages that were accepted.
type AcceptLossReply struct {
	Missing    int64 `json:"missing" audit:"missing"`
	Unverified int64 `json:"unverified" audit:"unverified"`
}

// Difference returns In - Out - Stored. A positive result is a shortfall, and a negative result is
// a surplus of uncounted messages.
func (a *AuditOnBroker) Difference() int64 { return a.In - a.Out - a.Stored }

// MaxAuditGaps is the maximum length of LedgerAudit.Gaps.
const MaxAuditGaps = 100

// AuditGap describes a queue whose counters violate an equation. Left and Right are the values of
// its two sides.
type AuditGap struct {
	Queue    string            `json:"queue"`
	Equation string            `json:"equation"` // text of the violated equation
	Left     int64             `json:"left"`
	Right    int64             `json:"right"`
	Owned    int64             `json:"owned"`
	Counters map[string]uint64 `json:"counters"`
}

// AuditRoute holds one ledger's totals for a route.
type AuditRoute struct {
	Counters   map[string]uint64 `json:"counters"`
	Owned      int64             `json:"owned,omitempty"`       // stored messages, excluding those being transferred out
	InHandover int64             `json:"in_handover,omitempty"` // messages being transferred to another ledger, which may already have them
	// OnBroker reports that some of the route's messages are or were on a remote broker, and
	// therefore bypassed handovers between ledgers.
	OnBroker bool `json:"on_broker,omitempty"`
}

// AuditHandovers describes the handovers between this ledger and one other. A handover transfers a
// message, and the sender numbers its handovers consecutively. For a sender, Below is the next
// number and Spans are the unfinished handovers below it. For a receiver, Below is the lowest
// number not yet received and Spans are the numbers received above it.
type AuditHandovers struct {
	Ledger string      `json:"ledger"`
	Below  uint64      `json:"below"`
	Spans  []AuditSpan `json:"spans,omitempty"`
}

// AuditSpan is an inclusive range of handover numbers.
type AuditSpan struct {
	First uint64 `json:"first"`
	Last  uint64 `json:"last"`
}
