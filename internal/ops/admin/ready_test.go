package admin

import (
	"slices"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
)

func TestNotReadyReasons_ListInstancesThenAbsentServices(t *testing.T) {
	got := NotReadyReasons([]wire.Ready{
		{Service: "router", Instance: "a", NotReady: []string{"opening"}}, {Service: "retry", Instance: "b"}, {Service: "dlq", Ready: true},
	})
	want := []string{"router a: opening", "retry b is not ready", "registry: no instance responded; start one or check its log"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
