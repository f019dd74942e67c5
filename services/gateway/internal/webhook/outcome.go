package webhook

import (
	"net/http"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// outcomeOf returns the outcome that a response requests with protocol.HeaderOutcome, or else that of its status. An
// unknown value in that header fails the attempt, so that a mistyped rejection does not acknowledge the message.
func outcomeOf(resp *http.Response) protocol.Outcome {
	switch requested := protocol.Outcome(strings.ToLower(resp.Header.Get(protocol.HeaderOutcome))); requested {
	case "", protocol.Acknowledged:
		return outcomeOfStatus(resp.StatusCode)
	case protocol.Rejected, protocol.Snoozed:
		return requested
	default:
		return protocol.Failed
	}
}

// outcomeOfStatus rejects a message only for a status that blames the message itself. Any other error, such as 401 or
// 404, can come from a proxy or from a receiver that is being deployed.
func outcomeOfStatus(status int) protocol.Outcome {
	switch status {
	case http.StatusBadRequest, http.StatusRequestEntityTooLarge, http.StatusUnsupportedMediaType, http.StatusUnprocessableEntity:
		return protocol.Rejected
	}
	if status >= 200 && status < 300 {
		return protocol.Acknowledged
	}
	return protocol.Failed
}

// describeStatus returns the status line of resp for an error message, with its protocol.HeaderOutcome if it has one.
func describeStatus(resp *http.Response) string {
	if requested := resp.Header.Get(protocol.HeaderOutcome); requested != "" {
		return resp.Status + " with " + protocol.HeaderOutcome + " " + requested
	}
	return resp.Status
}
