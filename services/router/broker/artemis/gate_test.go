//go:build !no_artemis

package artemis

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/go-stomp/stomp/v3/frame"
)

func TestSendGate_KeepsGroupsApartAndStreamsInOrder(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var sent string
		var pending []func(error)
		g := newSendGate(func(f *frame.Frame, done func(error)) { sent, pending = sent+f.Command+" ", append(pending, done) })
		go g.run(t.Context())
		for _, f := range []struct {
			name  string // the stream and a sequence number
			group any
		}{
			{"a1", nil}, {"b1", nil}, {"x1", "x"}, {"a2", nil}, {"x2", "x"}, {"c1", 1}, {"c2", 2}, {"y1", "y"}, {"b2", nil}, {"x3", nil},
		} {
			g.add(stream{destination: f.name[:1]}, gatedFrame{frame.New(f.name), f.group, func(error) {}})
		}
		for _, want := range []string{"a1 b1 ", "x1 x2 ", "a2 ", "c1 ", "y1 ", "b2 x3 ", "c2 ", ""} {
			synctest.Wait()
			if sent != want {
				t.Fatalf("got %q in flight, want %q", sent, want)
			}
			confirmed := pending
			sent, pending = "", nil
			for _, done := range confirmed {
				done(nil)
			}
		}
	})
}

func TestSendGate_FailsQueuedFrames(t *testing.T) {
	t.Parallel()
	g := newSendGate(func(*frame.Frame, func(error)) {})
	var failed []int
	for i := range 3 {
		g.add(stream{}, gatedFrame{nil, i, func(error) { failed = append(failed, i) }})
	}
	g.fail(errClosed)
	if want := []int{1, 2}; !slices.Equal(failed, want) {
		t.Errorf("got failed frames %v, want %v", failed, want)
	}
}
