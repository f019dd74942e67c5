package cli

import (
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// pubExpiry holds the flags that expire a message.
type pubExpiry struct {
	TTL       *time.Duration `name:"ttl" help:"Discard the message unless its first attempt starts within this time after it is due, such as 10m. Default: no expiry." xor:"expiry" placeholder:"TIME"`
	ExpiresAt timeFlag       `help:"Discard the message unless its first attempt starts by this RFC 3339 time." xor:"expiry" placeholder:"TIME"`
}

// warnIfExpired prints a warning if --expires-at or one of the NAME=VALUE headers sets an expiry in the past.
func (e *pubExpiry) warnIfExpired(a *app, headers []string) {
	values := map[string][]string{}
	for _, header := range headers {
		name, value, _ := strings.Cut(header, "=")
		values[name] = []string{value}
	}
	if !e.ExpiresAt.IsZero() {
		values[protocol.HeaderExpiresAt] = []string{e.ExpiresAt.Format(time.RFC3339Nano)}
	}
	now := time.Now()
	if at, err := wire.ExtractExpiry(values, now, time.Time{}); err == nil && !at.IsZero() && at.Before(now) {
		a.hintf("warning: the expiry %s has passed, so the message is discarded without a delivery; set a later time, or use --ttl", at.Format(time.RFC3339))
	}
}
