package delivery

import (
	"cmp"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// deliveryResult is a parsed outcome from a worker.
type deliveryResult struct {
	outcome      protocol.Outcome
	errorText    string // set for a failure
	retryAfterMs int64  // minimum delay before a retry
	followUps    []byte // a frame, or nil; used only with an acknowledgment
	output       []byte // see frame.Outcome.Result
	outputSize   int
	waited, ran  time.Duration   // see frame.Outcome
	worker       *workers.Worker // the reporting worker; nil if unknown
	wasDelayed   bool            // the result has waited in the claimTable
}

// parseOutcome parses a worker's reply. A reply without an outcome or error header is an
// acknowledgement, whose body holds the follow-ups or else the result.
func parseOutcome(m *nats.Msg) deliveryResult {
	outcome := sanitizeOutcome(protocol.Outcome(m.Header.Get(protocol.HeaderOutcome)))
	failure := cmp.Or(m.Header.Get(protocol.HeaderServiceError), m.Header.Get(protocol.HeaderServiceErrorCode))
	if outcome == protocol.Acknowledged || outcome == "" && failure == "" {
		if m.Header.Get(clientwire.HeaderFollowUps) != "" {
			return deliveryResult{outcome: protocol.Acknowledged, followUps: m.Data}
		}
		return deliveryResult{outcome: protocol.Acknowledged, output: m.Data}
	}
	return deliveryResult{
		outcome: cmp.Or(outcome, protocol.Failed), errorText: truncateErrorText(cmp.Or(string(m.Data), m.Header.Get(protocol.HeaderError), failure)),
		retryAfterMs: parseMilliseconds(m.Header.Get(protocol.HeaderRetryAfter)),
	}
}

// parseMilliseconds parses a header value. It returns 0 if the value is not an integer.
func parseMilliseconds(header string) int64 {
	ms, err := strconv.ParseInt(header, 10, 64)
	if err != nil {
		return 0
	}
	return ms
}

// maxOutcomeLength exceeds the length of any outcome name, including those of future versions.
const maxOutcomeLength = 64

// sanitizeOutcome replaces outcomes that a worker may not report with protocol.Pending. Only the
// router determines lost workers, and the length limit keeps requests to the retry
// service small.
func sanitizeOutcome(outcome protocol.Outcome) protocol.Outcome {
	if outcome == protocol.WorkerLost || len(outcome) > maxOutcomeLength {
		return protocol.Pending
	}
	return outcome
}

// truncateErrorText truncates s to protocol.MaxErrorText bytes at a character boundary and replaces
// invalid UTF-8.
func truncateErrorText(s string) string {
	return strings.ToValidUTF8(message.Truncate(s, protocol.MaxErrorText), "\uFFFD")
}
