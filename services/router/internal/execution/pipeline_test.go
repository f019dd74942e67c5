package execution

import (
	"slices"
	"strconv"
	"testing"
)

func TestRouteHistory_ForgetsRouteThatExecutionsNoLongerReach(t *testing.T) {
	var h RouteHistory
	p := pipeline{"user", "first"}
	h.add(p, "usual")
	h.add(p, "rare")
	for n := range maxMisses {
		if got := h.routes(p); len(got) != 2 {
			t.Fatalf("after %d executions: got %q, want both routes", n, got)
		}
		h.end(p, []string{"first", "usual"})
	}
	if got := h.routes(p); !slices.Equal(got, []string{"usual"}) {
		t.Errorf("got %q, want only the usual route", got)
	}
	if got := h.routes(pipeline{"other", "first"}); len(got) > 0 {
		t.Errorf("got %q for another user, want none", got)
	}
}

func TestRouteHistory_IsBounded(t *testing.T) {
	var h RouteHistory
	for i := range 2 * maxPipelines {
		h.add(pipeline{"", strconv.Itoa(i)}, "route")
	}
	for i := range 2 * maxPipelineRoutes {
		h.add(pipeline{}, strconv.Itoa(i))
	}
	if pipelines, routes := len(h.misses), len(h.routes(pipeline{})); pipelines != maxPipelines || routes != maxPipelineRoutes {
		t.Errorf("got %d pipelines and %d routes, want %d and %d", pipelines, routes, maxPipelines, maxPipelineRoutes)
	}
}
