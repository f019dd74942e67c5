package triage

import (
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func mustCompile(t *testing.T, q wire.DLQSelector) *Selector {
	t.Helper()
	s, err := Compile(q)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestCompile_RejectsInvalidSelectors(t *testing.T) {
	now := time.Now()
	for _, q := range []wire.DLQSelector{
		{Queue: "/jobs/a", Topic: "t"}, {Topic: "t", Execution: "e"}, {Execution: "a/b"},
		{MessageIDs: []string{}}, {MessageIDs: []string{"x"}}, {MessageIDs: []string{"01900000-0000-7000-8000-00000000000a@"}}, {MessageIDs: make([]string, MaxMessageIDs+1)},
		{Cause: "6d10"}, {Cause: "000000000000"}, {Search: strings.Repeat("x", MaxText+1)}, {Search: "\xff"},
		{Since: now, Until: now}, {Filter: []byte(`null`)}, {Filter: []byte(`{"payload.n":{"$eq":1}}`)},
	} {
		if _, err := Compile(q); protocol.CodeOf(err) == "" {
			t.Errorf("%+v: got %v, want a coded error", q, err)
		}
	}
}

func TestSelector_MatchesMetadata(t *testing.T) {
	const id = "01900000-0000-7000-8000-00000000000a"
	at := time.Date(2026, 1, 2, 3, 4, 5, 6, time.UTC)
	l := &protocol.DeadLetter{MessageID: id, Queue: "/queue/run/parse", Reason: protocol.ReasonFailed, Error: "order 7: HTTP 503", LastFailure: at}
	l.Cause = CauseOf(l.Reason, l.Error, "").String()
	for want, selectors := range map[bool][]wire.DLQSelector{
		true: {
			{}, {MessageIDs: []string{strings.ToUpper(id)}}, {Queue: l.Queue}, {Execution: "run"}, {Error: "http 5"}, {Since: at},
			{MessageIDs: []string{id + "@t::@g", id + "@" + l.Queue}},
			{Until: at.Add(1)}, {Until: at.AddDate(5000, 0, 0)}, {Cause: CauseOf(protocol.ReasonFailed, "order 8: HTTP 503", "").String()},
		},
		false: {
			{MessageIDs: []string{id[:35] + "b"}}, {Queue: "/queue/run/p"}, {Execution: "ru"}, {Topic: "run"}, {Error: "429"},
			{MessageIDs: []string{id + "@t::@g", id[:35] + "b@" + l.Queue}},
			{Since: at.Add(1)}, {Until: at}, {Cause: CauseOf(protocol.ReasonRejected, l.Error, "").String()},
		},
	} {
		for _, q := range selectors {
			if got := mustCompile(t, q).MatchMetadata(l); got != want {
				t.Errorf("%+v: got %v, want %v", q, got, want)
			}
		}
	}
}

func TestSelector_MatchesContent(t *testing.T) {
	const byHeader = `{"metadata.headers.x-tenant":{"$eq":"acme"}}`
	headers := map[string][]string{"X-Tenant": {"acme", "second"}, "Raw": {"\xff"}}
	for _, test := range []struct {
		search, filter, payload string
		want                    bool
	}{
		{search: "ORD-1", payload: "\xffORD-17", want: true},
		{search: "ord-1", payload: "ORD-17"},
		{search: "second", want: true},
		{search: `"order": 2001`, payload: `{"order":2001}`, want: true},
		{search: `  "order": 2001,`, payload: "\ufeff{\"order\"  :2001 ,\"b\":0}", want: true},
		{search: `der": 9007199254740993`, payload: `{"order":9007199254740993}`, want: true},
		{search: "{\n  \"a\": [\n    1.0,    \"<x  y>\"\n  ],\n  \"b\": {}\n}", payload: `{"a":[1.0,"<x  y>"],"b":{}}`, want: true},
		{search: `"order": 2001`, payload: `{"order":2002}`},
		{search: `"order": 2001`, payload: `{"order":2001`},
		{search: "a, b", payload: `"a,b"`},
		{search: `"k": "x y"`, payload: `{"k":"xy"}`},
		{filter: `{"input.n":{"$gt":1}}`, payload: `{"n":2}`, want: true},
		{filter: `{"input.n":{"$gt":1}}`, payload: `{"n":2`},
		{filter: byHeader, payload: "\x00binary", want: true},
		{filter: byHeader, payload: `1,"metadata":{}`, want: true},
		{filter: byHeader, search: "other"},
	} {
		s := mustCompile(t, wire.DLQSelector{Search: test.search, Filter: []byte(test.filter)})
		if got := s.MatchContent(headers, []byte(test.payload)); got != test.want || !s.NeedsContent() || s.MatchesAll() {
			t.Errorf("%+v: got %v", test, got)
		}
	}
	if !mustCompile(t, wire.DLQSelector{Filter: []byte(`{}`)}).MatchesAll() {
		t.Error("the empty filter does not match everything")
	}
}

func TestCompile_RejectsPathsThatDeadLettersLack(t *testing.T) {
	for _, path := range []string{"error", "output.n", "caller.id", "metadata.queue", "metadata.headers.X-Tenant"} {
		clause := `{"` + path + `":{"$ne":1}}`
		for _, f := range []string{clause, `{"$or":[{"input":{"$eq":1}},{"$not":` + clause + `}]}`} {
			if _, err := Compile(wire.DLQSelector{Filter: []byte(f)}); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
				t.Errorf("%s: got %v, want INVALID_ARGS", f, err)
			}
		}
	}
	mustCompile(t, wire.DLQSelector{Filter: []byte(`{"input.Items":{"$any":{"@.error":{"$eq":1}}}}`)})
}
