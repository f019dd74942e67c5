package clientwire

import (
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Headers with which the follow-ups of one acknowledgment form joins. Each value is a decimal number that identifies a
// join within the frame: 1 for the first, 2 for the second, and so on. Neither header is stored.
const (
	// HeaderAfter creates a join, and makes the follow-up its held message. It must precede the join's members.
	HeaderAfter = "Waybill-After"
	// HeaderJoin makes the follow-up a member of a join. Without it, the follow-up belongs to its parent's join.
	HeaderJoin = "Waybill-Join"
)

// Headers of a follow-up with HeaderAfter that add a signal to the members of its join. The signal's value is that member's
// result, and has the join's own route.
const (
	// HeaderSignal holds 1 to MaxSignalNames values of ExecutionSignalRequest.Name, separated by spaces. The wait ends with
	// the oldest signal that has one of them. In the delivery, the header holds that signal's name, and is absent after a timeout.
	HeaderSignal = "Waybill-Signal"
	// HeaderSignalMode is SignalTake or SignalPeek, which is the default. It lacks the prefix "Waybill-", because the routers
	// of 0.4.0 refuse unknown headers with that prefix. Their waits always peek.
	HeaderSignalMode = "X-Waybill-Signal-Mode"
	// HeaderSignalTimeout is the time in milliseconds, from 1 to one year, after which the member finishes without a result.
	// The default is no limit.
	HeaderSignalTimeout = "Waybill-Signal-Timeout-Ms"
)

// The values of HeaderSignalMode.
const (
	SignalTake = "take" // no other wait gets the signal afterwards
	SignalPeek = "peek" // the signal stays for other waits
)

// MaxSignalNames limits the names for which one message waits.
const MaxSignalNames = 16

// CheckSignalNames returns an error with the given code unless one message can wait for signals with these names.
func CheckSignalNames(names []string, code protocol.Code) error {
	const maxBytes = 128
	for i, name := range names {
		if name == "" || len(name) > maxBytes || strings.ContainsFunc(name, func(r rune) bool { return r <= ' ' || r > '~' }) {
			return protocol.Errorf(code, "invalid signal name %.200q: use 1 to %d printable ASCII characters, without spaces", name, maxBytes)
		}
		if i == MaxSignalNames || slices.Contains(names[:i], name) {
			return protocol.Errorf(code, "a message cannot also wait for the signal %q: name at most %d signals, each once", name, MaxSignalNames)
		}
	}
	return nil
}

// Headers that the mesh adds to the message of a join, including a final stage.
const (
	HeaderResults     = "Waybill-Results"      // an opaque value for ResultsRequest.Join
	HeaderResultCount = "Waybill-Result-Count" // the number of results
	HeaderSkipped     = "Waybill-Skipped"      // the number of skipped items at any depth; absent for 0
	// HeaderResultsOmitted is "true" for a final stage whose execution has not kept all results. It replaces HeaderResults
	// and HeaderResultCount.
	HeaderResultsOmitted = "Waybill-Results-Omitted"
	// HeaderResultsPage is a ResultsPage with all results, in JSON. A delivery in a frame can have it if they are small, which
	// saves the ResultsRequest. It is not stored with the message.
	HeaderResultsPage = "Waybill-Results-Page"
)

// SubjectExecutionResults is followed by <execution id>, and any router serves it: ResultsRequest → ResultsPage. The
// reply is NOT_FOUND once the join's message has been acknowledged or skipped, or the execution is cancelled.
const SubjectExecutionResults = Prefix + "execution.results."

// ResultsRequest reads the results of a join. They have no promised order, but each appears on exactly one page.
type ResultsRequest struct {
	Join   string `json:"join"`             // the value of HeaderResults
	Cursor string `json:"cursor,omitempty"` // ResultsPage.Next of the previous page; it survives a failover
}

// ResultsPage holds as many results as fit into one NATS message.
type ResultsPage struct {
	Results []protocol.StageResult `json:"results,omitempty"`
	Next    string                 `json:"next,omitempty"` // empty on the last page
}
