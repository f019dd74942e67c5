package cli

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
)

func TestOtherStages_ListsPatternsOfSameRoute(t *testing.T) {
	stages := wire.Declarations{"*/shop.parse": {}, "run/shop.parse": {}, "acme-*/shop.parse": {}, "acme-*/myshop.parse": {}}
	if got, want := otherStages(stages, "*/shop.parse"), "acme-*/shop.parse, run/shop.parse"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
