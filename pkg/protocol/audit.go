package protocol

// VerbAudit follows SubjectLane, SubjectWaitingLedger and SubjectDeadLedger with
// a ledger: Empty → LedgerAudit of its owner, who looks at every message it has.
const VerbAudit = "audit"

// LedgerAudit is a ledger at one place of its log: what its counters say, and
// what is there.
type LedgerAudit struct {
	Ledger  string `json:"ledger"`
	Seq     uint64 `json:"seq"`     // the newest commit
	Queues  int    `json:"queues"`  // looked at
	Entries int64  `json:"entries"` // likewise
	// LowWatermark is the stream sequence of the oldest commit that is still needed.
	LowWatermark uint64 `json:"low_watermark,omitempty"`
	// Gaps are queues of which the counters do not say what is there, MaxAuditGaps
	// at most, and MoreGaps how many more there are.
	Gaps     []AuditGap `json:"gaps,omitempty"`
	MoreGaps int        `json:"more_gaps,omitempty"`
	// Routes are sums as in Stats.Routes.
	Routes    map[string]AuditRoute `json:"routes,omitempty"`
	Sending   []AuditHandovers      `json:"sending,omitempty"`   // to other ledgers
	Receiving []AuditHandovers      `json:"receiving,omitempty"` // from other ledgers
	// OnBrokers are queues with messages, or what is counted of them, on a broker,
	// MaxAuditGaps at most, the most severe first.
	OnBrokers []AuditOnBroker `json:"on_brokers,omitempty"`
	// Away are brokers that could not be looked at.
	Away []string `json:"away,omitempty"`
}

// AuditOnBroker compares the counters of a queue with the messages on its remote brokers.
// Broker is empty for a queue that has left its brokers with unverified messages.
type AuditOnBroker struct {
	Queue  string `json:"queue"`
	Broker string `json:"broker"`
	// In is what the mesh has put there, Out what it has ended.
	In  int64 `json:"in"`
	Out int64 `json:"out"`
	// Held is what is there: ready, in workers' hands, waiting, or dead.
	Held int64 `json:"held"`
	// Missing is the unexplained shortfall that has outlasted the broker's uncounted window.
	Missing int64 `json:"missing,omitempty"`
	// Pending is the shortfall that has not outlasted the window, which ends in ConfirmInMs.
	Pending     int64 `json:"pending,omitempty"`
	ConfirmInMs int64 `json:"confirm_in_ms,omitempty"`
	// Unverified is the lasting shortfall that an unclean failover or a declared external
	// consumer can explain, and that no operator has accepted.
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

// Status returns the result of the comparison. A surplus is balanced unless the counters are
// uncertain, because external producers and duplicates cause it without any loss.
func (a *AuditOnBroker) Status() string {
	switch {
	case a.Missing > 0:
		return AuditMissing
	case a.Pending > 0, a.Unverified > 0, a.Uncertain && !a.Approximate && a.Difference() != 0:
		return AuditInconclusive
	}
	return AuditBalanced
}

// VerbAcceptLoss follows SubjectLane with a shard: AcceptLossRequest → AcceptLossReply.
const VerbAcceptLoss = "accept-loss"

// AcceptLossRequest accepts the missing and unverified messages of remote queues.
type AcceptLossRequest struct {
	Queue string `json:"queue,omitempty"` // as in AuditOnBroker; empty selects all queues
	Actor string `json:"actor,omitempty"` // for the router's log
}

// AcceptLossReply gives the numbers of messages that were accepted.
type AcceptLossReply struct {
	Missing    int64 `json:"missing"`
	Unverified int64 `json:"unverified"`
}

// Difference is what is not there although it should be, or, below 0, what is
// there and nobody has counted.
func (a *AuditOnBroker) Difference() int64 { return a.In - a.Out - a.Held }

// MaxAuditGaps bounds LedgerAudit.Gaps.
const MaxAuditGaps = 100

// AuditGap is a queue that does not balance.
type AuditGap struct {
	Queue    string            `json:"queue"`
	Equation string            `json:"equation"` // one of the names in Equations
	Left     int64             `json:"left"`
	Right    int64             `json:"right"`
	Kept     int64             `json:"kept"`
	Counters map[string]uint64 `json:"counters"`
}

// AuditRoute is what a ledger has of a route.
type AuditRoute struct {
	Counters map[string]uint64 `json:"counters"`
	Kept     int64             `json:"kept,omitempty"`   // messages that are the ledger's
	Moving   int64             `json:"moving,omitempty"` // on their way to another, which may have them already
	// OnBroker: some of its messages are, or were, on a broker, and not handed
	// over between ledgers.
	OnBroker bool `json:"on_broker,omitempty"`
}

// AuditHandovers are the numbers of handovers to or from one other ledger: those
// that are not done, below the number that is next, or those that have come
// beside all below the lowest that has not.
type AuditHandovers struct {
	Ledger string      `json:"ledger"`
	Below  uint64      `json:"below"`
	Spans  []AuditSpan `json:"spans,omitempty"`
}

// AuditSpan is a row of numbers, both ends included.
type AuditSpan struct {
	First uint64 `json:"first"`
	Last  uint64 `json:"last"`
}
