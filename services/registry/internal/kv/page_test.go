package kv_test

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry/internal/kv"
)

func TestPageSize_AppliesDefaultAndLimits(t *testing.T) {
	for limit, want := range map[int]int{0: 1000, 1: 1, 10000: 10000} {
		if got, err := kv.PageSize(limit); got != want || err != nil {
			t.Errorf("PageSize(%d) = %d, %v; want %d", limit, got, err, want)
		}
	}
	for _, limit := range []int{-1, 10001} {
		if _, err := kv.PageSize(limit); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("PageSize(%d): got %v, want INVALID_ARGS", limit, err)
		}
	}
}
