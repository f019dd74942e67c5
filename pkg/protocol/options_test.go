package protocol_test

import (
	"cmp"
	"encoding/json"
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// The tests of the Python and TypeScript SDKs read the same file.
func TestQueueOptions_MatchSharedLimits(t *testing.T) {
	var limits []struct {
		Options           []string
		Kind              protocol.Kind
		Accepted, Refused []json.RawMessage
	}
	text, err := os.ReadFile("testdata/option_limits.json")
	if err := cmp.Or(err, json.Unmarshal(text, &limits)); err != nil {
		t.Fatal(err)
	}
	for _, limit := range limits {
		for _, name := range limit.Options {
			validate := func(value json.RawMessage) error {
				var o protocol.QueueOptions
				if name == "result_max_bytes" && limit.Kind == protocol.KindWork {
					o.ResultTTLMs = 1
				}
				if err := o.Set(name, value); err != nil {
					return err
				}
				return o.Validate(limit.Kind)
			}
			for _, value := range limit.Accepted {
				if err := validate(value); err != nil {
					t.Errorf("%s, %s %s: got %v, want no error", limit.Kind, name, value, err)
				}
			}
			for _, value := range limit.Refused {
				if err := validate(value); err == nil || protocol.AsError(err).Code != protocol.CodeInvalidArgs || !strings.Contains(err.Error(), name) {
					t.Errorf("%s, %s %s: got %v, want INVALID_ARGS that names the option", limit.Kind, name, value, err)
				}
			}
		}
	}
}

func TestQueueOptions_ListenerAcceptsOneAttempt(t *testing.T) {
	if err := (protocol.QueueOptions{MaxRetries: 1}).Validate(protocol.KindListen); err != nil {
		t.Errorf("got %v, want no error", err)
	}
}

func TestQueueOptions_MergeReplacesGroupingTogether(t *testing.T) {
	type options = protocol.QueueOptions
	serial := options{Type: protocol.TypeFIFO, Serial: protocol.Some(true)}
	for _, c := range []struct{ other, want options }{
		{options{GroupField: "a"}, options{Type: protocol.TypeFIFO, GroupField: "a"}},
		{options{Type: protocol.TypeConcurrent}, options{Type: protocol.TypeConcurrent}},
		{options{Serial: protocol.Some(false)}, serial},
		{options{MaxRetries: 2}, options{Type: protocol.TypeFIFO, Serial: protocol.Some(true), MaxRetries: 2}},
	} {
		if got := serial.Merge(c.other); got != c.want {
			t.Errorf("merging (%s): got (%s), want (%s)", c.other.Describe(), got.Describe(), c.want.Describe())
		}
	}
}

func TestOptionDefinitions_FollowConventions(t *testing.T) {
	for _, d := range protocol.OptionDefinitions() {
		verb, _, _ := strings.Cut(d.Summary, " ")
		allowsZero := d.Type.Min == 0 && (d.Type.Form == protocol.FormInteger || d.Type.Form == protocol.FormDuration || d.Type.Form == protocol.FormSize)
		for want, holds := range map[string]bool{
			"a summary of one sentence that starts with a verb": strings.HasSuffix(verb, "s") && strings.HasSuffix(d.Summary, ".") && !strings.Contains(d.Summary, ". "),
			"a scope and a kind of queue":                       d.Scope != "" && len(d.Queues) > 0,
			"the suffix _ms exactly for a duration":             strings.HasSuffix(d.Name, "_ms") == (d.Type.Form == protocol.FormDuration),
			"the suffix _bytes exactly for a size":              strings.HasSuffix(d.Name, "_bytes") == (d.Type.Form == protocol.FormSize),
			"an Optional[int64] exactly if 0 is valid":          allowsZero == (d.Type.Field == reflect.TypeFor[protocol.Optional[int64]]()),
		} {
			if !holds {
				t.Errorf("got the definition %+v, want %s", d, want)
			}
		}
	}
}
