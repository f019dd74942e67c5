package lease

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

type namedShard string

func (s namedShard) Name() string { return string(s) }

func TestRequireHeld_WaitsForOverdueRenewal(t *testing.T) {
	const shard, renewalDelay = "s-00", time.Second
	held := map[string]bool{shard: true}
	for name, c := range map[string]struct {
		held, renewed map[string]bool // renewed is nil if the renewal never succeeds
		age, wantWait time.Duration
		want          protocol.Code
	}{
		"held":          {held: held},
		"not held":      {want: protocol.CodeUnavailable},
		"renewed late":  {held: held, age: DefaultTTL, renewed: held, wantWait: renewalDelay},
		"taken over":    {held: held, age: DefaultTTL, renewed: map[string]bool{}, wantWait: renewalDelay, want: protocol.CodeUnavailable},
		"never renewed": {held: held, age: DefaultTTL, wantWait: DefaultTTL, want: protocol.CodeUnavailable},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			m := &Manager{o: Options{Lease: DefaultTTL}, held: c.held, lastRenewal: began.Add(-c.age)}
			if c.renewed != nil {
				time.AfterFunc(renewalDelay, func() {
					m.mu.Lock()
					defer m.mu.Unlock()
					m.held, m.lastRenewal = c.renewed, time.Now()
				})
			}
			filtered := make(chan []namedShard)
			go func() { filtered <- FilterHeld(t.Context(), m, []namedShard{shard, "s-01"}) }()
			handled, err := RequireHeld(m, shard, func(context.Context, int) (bool, error) { return true, nil })(t.Context(), 0)
			if waited := time.Since(began).Round(time.Second); protocol.CodeOf(err) != c.want || handled != (c.want == "") || waited != c.wantWait {
				t.Errorf("%s: got handled %t and error %v after %v, want the code %q after %v", name, handled, err, waited, c.want, c.wantWait)
			}
			if got := <-filtered; len(got) > 1 || (len(got) == 1) != (c.want == "") {
				t.Errorf("%s: FilterHeld returned %v, want %s only if it is held", name, got, shard)
			}
		})
	}
}
