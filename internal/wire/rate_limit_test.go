package wire_test

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestRateLimit_Parse(t *testing.T) {
	if count, period, ok := protocol.RateLimit("100/90s").Parse(); count != 100 || period != 90*time.Second || !ok {
		t.Errorf("got %d, %v, %v, want 100, 1m30s, true", count, period, ok)
	}
	for _, valid := range []protocol.RateLimit{"", "none", "1/1s", "1/s", "1/1d", "1000000/24h", "5/1440m", "5/86400s", "4/1s,burst=2", "1000000/24h,burst=500000"} {
		if err := valid.Validate(); err != nil {
			t.Errorf("%q: got %v, want nil", valid, err)
		}
	}
	for _, invalid := range []protocol.RateLimit{"100", "0/1s", "-1/1s", "1000001/1s", "1/0s", "1/60", "1/500ms", "1/1.5s", "1/25h", "1/2d", "None", "9/1s,burst=0", "9/1s,burst=1", "9/1s,burst=5", "9/1s,burst=", "none,burst=2"} {
		if err := invalid.Validate(); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("%q: got %v, want INVALID_ARGS", invalid, err)
		}
	}
}

func TestRateLimit_InQueueDefinition(t *testing.T) {
	for definition, want := range map[string]string{
		`{"rate_limit": "1/1s", "group_rate_limit": "none"}`:               "",
		`{"type": "fifo", "group_field": "g", "group_rate_limit": "1/1s"}`: "",
		`{"group_rate_limit": "1/1s"}`:                                     "",
		`{"rate_limit": 100}`:                                              "COUNT/PERIOD",
		`{"rate_limit": "fast"}`:                                           "COUNT/PERIOD",
	} {
		var patch wire.OptionPatch
		if err := json.Unmarshal([]byte(definition), &patch); err != nil {
			t.Fatal(err)
		}
		o, err := patch.Apply(protocol.QueueOptions{})
		if err == nil {
			err = o.Validate(protocol.KindWork)
		}
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", definition, err, want)
		}
	}
}
