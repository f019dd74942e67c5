package client

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

func TestFollowUpBuffer_NumbersOnlyFilledJoins(t *testing.T) {
	var b followUpBuffer
	add := func(route string, memberOf, heldBy *Join) error {
		return b.add(&frame.FollowUp{Route: route}, membership{memberOf: memberOf, heldBy: heldBy}, "run", 1<<20)
	}
	dropped, unfinished, outer := new(Join), new(Join), new(Join)
	inDropped, inner := &Join{outer: dropped}, &Join{outer: outer}
	err := errors.Join(
		add("first", nil, nil), add("dropped", nil, dropped), add("unfinished", nil, unfinished), add("outer", nil, outer),
		add("in-dropped", dropped, inDropped), add("inner", outer, inner), add("between", nil, nil),
		add("lost", inDropped, nil), add("lost", unfinished, nil), add("leaf", inner, nil),
		b.markFilled(inDropped, ""), b.markFilled(inner, ""), b.markFilled(outer, ""),
	)
	if err != nil {
		t.Fatal(err)
	}
	b.dropUnfilled(dropped)
	if err := add("late", inDropped, nil); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
		t.Errorf("got %v in a dropped join, want INVALID_ARGS", err)
	}
	var got []string
	for f := range frame.FollowUps(b.seal(protocol.Acknowledged, false)) {
		got = append(got, fmt.Sprint(f.Route, f.Headers[clientwire.HeaderJoin], f.Headers[clientwire.HeaderAfter]))
	}
	if want := []string{"first[] []", "outer[] [1]", "inner[1] [2]", "between[] []", "leaf[2] []"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestResults_RequireExactCount(t *testing.T) {
	pages := map[string]clientwire.ResultsPage{"": {Results: make([]StageResult, 2), Next: "last"}, "last": {Results: make([]StageResult, 1)}}
	fetch := func(cursor string) (clientwire.ResultsPage, error) { return pages[cursor], nil }
	for count, want := range map[int]string{0: "0 ", 2: "2 INTERNAL", 3: "3 ", 4: "3 INTERNAL"} {
		seen := 0
		err := yieldPages(count, fetch, func(StageResult, error) bool { seen++; return true })
		if got := fmt.Sprint(seen, " ", protocol.CodeOf(err)); got != want {
			t.Errorf("with a count of %d: got the results and code %q, want %q", count, got, want)
		}
	}
}
