package lease

import (
	"context"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestRequireHeld_RefusesUnlessLeaseIsCurrent(t *testing.T) {
	for name, c := range map[string]struct {
		held bool
		age  time.Duration
		want protocol.Code
	}{
		"held":     {held: true},
		"expired":  {held: true, age: time.Hour, want: protocol.CodeUnavailable},
		"not held": {want: protocol.CodeUnavailable},
	} {
		m := &Manager{o: Options{Lease: time.Hour}, held: map[string]bool{"s-00": c.held}, lastRenewal: time.Now().Add(-c.age)}
		handled, err := RequireHeld(m, "s-00", func(context.Context, int) (bool, error) { return true, nil })(t.Context(), 0)
		if protocol.CodeOf(err) != c.want || handled != (c.want == "") {
			t.Errorf("%s: got handled %t and error %v, want the code %q", name, handled, err, c.want)
		}
	}
}
