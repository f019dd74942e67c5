package staging

import (
	"io"
	"testing"
)

func TestDepthEstimate_CountsPublishesDuringAPollOnce(t *testing.T) {
	const before, during = 10, 5
	for name, c := range map[string]struct {
		polled, want int64
		err          error
	}{
		"poll missed the publishes":  {polled: 10, want: 15},
		"poll counted the publishes": {polled: 15, want: 15},
		"queue was drained":          {polled: 0, want: 5},
		"external producer":          {polled: 40, want: 40},
		"poll failed":                {err: io.EOF, want: 15},
	} {
		var e depthEstimate
		for range before {
			e.admit()
		}
		if first, second := e.startPoll(0, 0), e.startPoll(0, 0); !first || second {
			t.Fatalf("%s: startPoll returned %v then %v, want true then false", name, first, second)
		}
		for range during {
			e.admit()
		}
		e.finishPoll(0, c.polled, c.err)
		if e.messages != c.want {
			t.Errorf("%s: got %d messages, want %d", name, e.messages, c.want)
		}
	}
}
