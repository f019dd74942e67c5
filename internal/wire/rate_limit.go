package wire

import (
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Burst returns the number of deliveries that can start at once under a valid limit. It is 1 if limit has no burst.
func Burst(limit protocol.RateLimit) int {
	_, text, _ := strings.Cut(string(limit), ",burst=")
	burst, _ := strconv.Atoi(text) // 0 if there is none
	return max(burst, 1)
}
