package delivery

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

func TestCheckKeptResult_RefusesWhatCannotBeKept(t *testing.T) {
	const limit, ledgerLimit = clientwire.MaxKeptResultBytes, 2 * clientwire.MaxKeptResultBytes
	keeping := &queue.Queue{Policy: &queue.Policy{ResultTTLMs: 1}}
	for name, c := range map[string]struct {
		sent             string
		size, maxPayload int
		want             string
	}{
		"at the limit":           {strings.Repeat("x", limit), limit, ledgerLimit, ""},
		"above the limit":        {"", limit + 1, ledgerLimit, "exceed the limit of 1048576"},
		"above the ledger's":     {"abc", 3, 2, "exceed the limit of 2"},
		"not encodable":          {"total: N\xffaN", 12, ledgerLimit, "could not be encoded (total: NaN)"},
		"omitted by an old SDK":  {"", clientwire.MaxResultBytes + 1, ledgerLimit, "upgrade its SDK"},
		"attempt began too soon": {"", 1, ledgerLimit, ""},
	} {
		a := Ack{Queue: keeping, Result: []byte(c.sent), ResultSize: c.size}
		if err := a.checkKeptResult(c.maxPayload); (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want the error %q", name, err, c.want)
		}
		a.Queue = &queue.Queue{Policy: &queue.Policy{}}
		if err := a.checkKeptResult(c.maxPayload); err != nil {
			t.Errorf("%s: got %v in a queue that keeps no results, want nil", name, err)
		}
	}
}
