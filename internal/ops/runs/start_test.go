package runs

import (
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestNewID_KeepsPrefixOfTenant(t *testing.T) {
	for want, q := range map[string]clientwire.ExecutionStartRequest{
		"run":                   {Input: []protocol.StageMessage{{Route: "parse"}}},
		"shop":                  {Input: []protocol.StageMessage{{Route: "shop.parse"}}},
		"rag":                   {Ending: clientwire.Ending{Final: &protocol.StageMessage{Route: "rag.report"}}},
		"shop-1":                {RerunOf: "shop-1"},
		"my-shop":               {RerunOf: "my-shop-" + uuid.NewString()},
		strings.Repeat("a", 27): {RerunOf: strings.Repeat("a", 64)},
	} {
		got := NewID(&q)
		if rest, found := strings.CutPrefix(got, want+"-"); !found || uuid.Validate(rest) != nil || got == q.RerunOf {
			t.Errorf("got %q, want %q and a new UUID", got, want)
		}
	}
}

func TestNewID_OmitsApplicationThatDoesNotFit(t *testing.T) {
	for _, q := range []clientwire.ExecutionStartRequest{{Input: []protocol.StageMessage{{Route: "shop-" + strings.Repeat("a", 23) + ".parse"}}}, {RerunOf: uuid.NewString()}} {
		if got := NewID(&q); uuid.Validate(got) != nil {
			t.Errorf("got %q, want a UUID", got)
		}
	}
}
