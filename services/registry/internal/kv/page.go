package kv

import (
	"cmp"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	defaultPage = 1000
	maxPage     = 10000
	// MaxPageItems limits the subscriptions and functions in a page, so that it fits into one NATS message.
	MaxPageItems = 1024
)

// PageSize returns the page size for a requested limit, where 0 selects the default. It returns
// INVALID_ARGS if the limit is out of range.
func PageSize(limit int) (int, error) {
	if limit < 0 || limit > maxPage {
		return 0, protocol.Errorf(protocol.CodeInvalidArgs, "invalid limit %d: must be from 1 to %d, or omitted for %d", limit, maxPage, defaultPage)
	}
	return cmp.Or(limit, defaultPage), nil
}
