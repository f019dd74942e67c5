package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
)

func TestCheckGrowth_FailsOnGrowthOnly(t *testing.T) {
	sawtooth := func() [][]float64 {
		all := make([][]float64, minSoakSamples)
		for n := range all {
			all[n] = slices.Repeat([]float64{float64(100 + 20*(n%4))}, len(resources))
		}
		return all
	}
	if _, err := checkGrowth(sawtooth()); err != nil {
		t.Errorf("without growth: got %v, want no error", err)
	}
	if _, err := checkGrowth(sawtooth()[1:]); err == nil {
		t.Error("too few samples were accepted")
	}
	for i, r := range resources {
		leaking := sawtooth()
		for n := range leaking {
			leaking[n][i] += float64(4 * n)
		}
		if _, err := checkGrowth(leaking); !strings.HasPrefix(fmt.Sprint(err), r.name+": grew") {
			t.Errorf("got %v, want the growth of %s", err, r.name)
		}
	}
}

func TestTally_DetectsLossAndDuplicates(t *testing.T) {
	for calls := range 3 {
		messages := newTally(4)
		for range 10 {
			messages.handle(messages.next())
		}
		last := messages.next()
		for range calls {
			messages.handle(last)
		}
		if err := messages.check(); (err == nil) != (calls == 1) {
			t.Errorf("%d calls: got %v, want an error unless there was one call", calls, err)
		}
	}
}

func TestDeliveryShares_RequireEveryRouter(t *testing.T) {
	for delivered, want := range map[[clusterNodes]uint64]bool{{40, 35, 25}: true, {50, 49, 1}: false, {}: false} {
		routers := make([]wire.Stats, clusterNodes)
		for i, n := range delivered {
			routers[i].Routes = map[string]map[string]uint64{"r": {wire.CountDelivered: n}}
		}
		if err := checkDeliveryShares(routers); (err == nil) != want {
			t.Errorf("%v: got %v, want success: %t", delivered, err, want)
		}
	}
}
