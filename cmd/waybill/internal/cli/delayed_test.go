package cli

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
)

func TestDelayedLs_ReportsMessagesThatBrokerCannotList(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	page := wire.DelayedPage{Total: 3, Unlisted: 3, UnavailableBrokers: []string{"other"}}
	new(delayedLsCmd).report(&app{stdout: &out, stderr: &out, flags: &globals{}}, &page)
	if want := "3 delayed messages"; !strings.Contains(out.String(), want) {
		t.Errorf("got %q, want %q", out.String(), want)
	}
}
