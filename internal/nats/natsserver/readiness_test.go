package natsserver

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

type replicaState struct {
	isIsolated, isLeaderless, areOthersBehind bool
	copying                                   map[string]string
}

type fakeReplicas struct{ atomic.Pointer[replicaState] }

func (f *fakeReplicas) reachesMajority() bool                 { return !f.Load().isIsolated }
func (f *fakeReplicas) healthProblems() map[string]string     { return f.Load().copying }
func (f *fakeReplicas) areOthersCurrent(context.Context) bool { return !f.Load().areOthersBehind }

func (f *fakeReplicas) checkCurrent(context.Context) error {
	if s := f.Load(); s.isLeaderless || len(s.copying) > 0 {
		return errors.New("not current")
	}
	return nil
}

func TestReadiness_DependsOnlyOnOwnReplicas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r readiness
		var node fakeReplicas
		node.Store(&replicaState{isLeaderless: true})
		go r.monitor(t.Context(), &node, slog.New(slog.DiscardHandler))
		const short = unhealthyGrace - 2*time.Second
		a, b := map[string]string{"a": "catching up"}, map[string]string{"b": "catching up"}
		for _, step := range []struct {
			name  string
			state replicaState
			lasts time.Duration
			want  string
		}{
			{"first copy", replicaState{copying: a}, time.Minute, reasonCatchingUp},
			{"caught up", replicaState{}, time.Second, ""},
			{"election", replicaState{isLeaderless: true}, time.Minute, ""},
			{"short copy", replicaState{copying: a}, short, ""},
			{"short copy of another stream", replicaState{copying: b}, short, ""},
			{"overload of all nodes", replicaState{copying: a, areOthersBehind: true}, time.Minute, ""},
			{"only this node is behind", replicaState{copying: a}, short, reasonCatchingUp},
			{"caught up again", replicaState{}, time.Second, ""},
			{"partition", replicaState{isIsolated: true}, 2 * time.Second, reasonIsolated},
			{"after the partition", replicaState{copying: a}, time.Second, reasonCatchingUp},
		} {
			node.Store(&step.state)
			<-time.After(step.lasts)
			if got := r.unreadyReason(); got != step.want {
				t.Errorf("%s: got %q, want %q", step.name, got, step.want)
			}
		}
	})
}
