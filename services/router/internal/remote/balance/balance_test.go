package balance_test

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/services/router/internal/remote/balance"
)

// step is a sample that is repeated once a second, after an optional event.
type step struct {
	event   func(*balance.Account)
	sample  balance.Sample
	seconds int
}

type totals struct{ missing, pending, unverified int64 }

func run(steps []step) (got totals) {
	var a balance.Account
	now := time.Unix(0, 0)
	for _, st := range steps {
		if st.event != nil {
			st.event(&a)
		}
		for range st.seconds {
			now = now.Add(time.Second)
			s := st.sample
			s.At, s.Shortfall = now, s.Shortfall-got.unverified // the caller counts unverified messages
			r := a.Observe(&s)
			got = totals{a.Missing, r.Pending, got.unverified + r.Unverified}
		}
	}
	return got
}

func exact(shortfall int64) balance.Sample {
	return balance.Sample{Shortfall: shortfall, Exact: true, Idle: true}
}

func TestAccount_ClassifiesShortfall(t *testing.T) {
	t.Parallel()
	const within, beyond = 15, 16
	failover, outage := (*balance.Account).MarkUncertain, (*balance.Account).Interrupt
	drained, delivered, external, transit, unacked := exact(0), exact(4), exact(4), exact(4), exact(4)
	drained.Drained, delivered.Arrivals, external.ExternalConsumers, transit.Transit, unacked.Unacked = true, 1, true, time.Minute, 4
	busy := func(n int64) balance.Sample { return balance.Sample{Shortfall: n} }
	for name, c := range map[string]struct {
		steps []step
		want  totals
	}{
		"within the window":          {[]step{{nil, exact(4), within}}, totals{pending: 4}},
		"beyond the window":          {[]step{{nil, exact(4), beyond}}, totals{missing: 4}},
		"surplus":                    {[]step{{nil, exact(-4), beyond}}, totals{}},
		"uncounted twice":            {[]step{{nil, exact(4), 10}, {nil, exact(0), 1}, {nil, exact(4), 10}}, totals{pending: 4}},
		"shrinking":                  {[]step{{nil, exact(4), 10}, {nil, exact(3), 10}}, totals{pending: 3}},
		"growing":                    {[]step{{nil, exact(4), 10}, {nil, exact(9), 10}}, totals{missing: 4, pending: 5}},
		"messages reappear":          {[]step{{nil, exact(4), beyond}, {nil, exact(1), 1}}, totals{missing: 1}},
		"broker outage":              {[]step{{nil, exact(4), 10}, {outage, exact(4), 10}}, totals{pending: 4}},
		"within transit time":        {[]step{{nil, transit, 60}}, totals{pending: 4}},
		"beyond transit time":        {[]step{{nil, transit, 61}}, totals{missing: 4}},
		"held by another consumer":   {[]step{{nil, unacked, beyond}}, totals{pending: 4}},
		"external consumers":         {[]step{{nil, external, beyond}}, totals{unverified: 4}},
		"busy queue with a loss":     {[]step{{nil, busy(9), 5}, {nil, busy(7), 5}, {nil, busy(8), 6}}, totals{missing: 7, pending: 1}},
		"busy queue with an outlier": {[]step{{nil, exact(1), 1}, {nil, busy(-9), beyond}}, totals{}},
		"traffic keeps a loss":       {[]step{{nil, exact(4), beyond}, {nil, busy(-9), beyond}}, totals{missing: 4}},
		"unclean failover":           {[]step{{failover, exact(4), 3 * beyond}}, totals{unverified: 4}},
		"failover keeps a loss":      {[]step{{nil, exact(4), beyond}, {failover, exact(6), beyond}}, totals{missing: 4, unverified: 2}},
		"loss after a match":         {[]step{{failover, exact(0), 1}, {nil, exact(4), beyond}}, totals{missing: 4}},
		"duplicate hid a lost count": {[]step{{failover, exact(0), 1}, {nil, delivered, beyond}}, totals{unverified: 4}},
		"loss after draining":        {[]step{{failover, drained, 1}, {nil, delivered, beyond}}, totals{missing: 4}},
	} {
		if got := run(c.steps); got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}
