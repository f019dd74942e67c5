package quota

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
)

func TestAdmit_IgnoresLoanOfRuns(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		publisher, owner string
		runs, want       int64 // of a quota of 6,400, and so of a share of 5,600 for a user
	}{
		"no loan":                {runs: 4000, want: 2400},
		"a loan":                 {runs: 7000, want: 800},
		"several loans":          {runs: 9500, want: 800},
		"a user's loan":          {publisher: "a", owner: "a", runs: 6000, want: 700},
		"another user's loan":    {publisher: "b", owner: "a", runs: 6000, want: 400},
		"a user at its reserves": {publisher: "a", owner: "a", runs: 7700, want: 700},
	} {
		for _, unit := range []wire.Usage{{Memory: 1}, {Storage: 1}} {
			times := func(n int64) wire.Usage { return wire.Usage{Memory: n * unit.Memory, Storage: n * unit.Storage} }
			tracker := NewTracker(6400 * memoryDivisor)
			tracker.SetStorage(6400 * storageDivisor)
			shard, account, admitted := tracker.Own("router-00"), int64(0), int64(0)
			shard.Set(times(tc.runs))
			shard.ExchangeRuns([]wire.RunLoad{{User: tc.owner, Failed: times(tc.runs)}})
			if tc.publisher == tc.owner {
				account = tc.runs
			}
			const backlog = 30 // too large for an overdraft; a third of it counts
			for shard.Admit("jobs", times(backlog), times(100), Share{tc.publisher, times(account + admitted + 100)}) == nil {
				admitted += 100
			}
			if admitted < tc.want-100 || admitted > tc.want {
				t.Errorf("%s, in units of %+v: got %d bytes of jobs, want up to 100 below %d", name, unit, admitted, tc.want)
			}
		}
	}
}
