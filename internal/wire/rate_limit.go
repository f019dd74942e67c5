package wire

import "github.com/waybill-mq/waybill/pkg/protocol"

// RateLimits holds the rate limits of a queue. They apply across all of its workers, and every attempt
// counts. Deliveries are spread evenly over the period.
type RateLimits struct {
	// RateLimit limits the deliveries of the whole queue.
	RateLimit protocol.RateLimit `json:"rate_limit,omitempty"`
	// GroupRateLimit limits the deliveries of each message group. It requires a FIFO queue.
	GroupRateLimit protocol.RateLimit `json:"group_rate_limit,omitempty"`
}
