package pace_test

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/queue/pace"
)

// A worker stalls with as many deliveries as are reservable, and then starts them together with all that the pace allows.
func TestReserve_CoversLateStarts(t *testing.T) {
	const n, period = 10_000, int64(time.Second)
	for _, limit := range []protocol.RateLimit{"10000/1s", "10000/1s,burst=500"} {
		p, random := pace.New(limit, 0), rand.New(rand.NewPCG(1, 2))
		now, paidUntil := period, int64(0)
		var starts []int64
		deliver := func(reservedAt int64) {
			now = max(now, paidUntil-p.Lead)
			paidUntil = p.Charge(p.Reserve(paidUntil, min(now, reservedAt)), now)
		}
		for range 5 {
			for range p.Reservable() {
				deliver(now)
			}
			now += random.Int64N(period/10) + p.Lead + p.Slack
			for range p.Reservable() {
				starts = append(starts, now)
			}
			for resumed := now; now < resumed+2*period; starts = append(starts, now) {
				deliver(resumed)
			}
		}
		for i := range len(starts) - n {
			if span := starts[i+n] - starts[i]; span < period {
				t.Fatalf("%s: got %d starts within %v, want at most %d", limit, n+1, time.Duration(span), n)
			}
		}
	}
}

func TestReservable_IsHalfAPercentOfTheCount(t *testing.T) {
	for limit, want := range map[protocol.RateLimit]int{"100/1m": 0, "1000/1s": 4, "100000/1s": 495} {
		if got := pace.New(limit, 0).Reservable(); got != want {
			t.Errorf("%s: got %d, want %d", limit, got, want)
		}
	}
}
