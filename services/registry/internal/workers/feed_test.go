package workers

import (
	"encoding/json"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

// feedFixture is two registries without background tasks, and a router that records the change events.
type feedFixture struct {
	t      *testing.T
	a, b   *Directory
	events registrytest.Recorder[string]
}

func newFeedFixture(t *testing.T, level format.Level) *feedFixture {
	t.Helper()
	env := registrytest.New(t)
	f := &feedFixture{t: t, a: newDirectory(env), b: newDirectory(env)}
	gate := format.NewGate(format.Current())
	gate.Set(level)
	f.a.feed.gate, f.b.feed.gate = gate, gate
	for _, topic := range []string{wire.TopicWorkersChanged, wire.TopicFunctionsChanged} {
		registrytest.Respond(t, env, clientwire.PublishTopicSubject(topic), func(_ string, body json.RawMessage) (protocol.PublishAck, error) {
			var e struct {
				wire.FunctionsEvent
				Change string `json:"change"`
			}
			err := json.Unmarshal(body, &e)
			for sign, functions := range map[string][]clientwire.FunctionSpec{"+": e.Added, "-": e.Removed} {
				for _, function := range functions {
					e.Change += sign + function.ID
				}
			}
			f.events.Add(e.Worker.Name + " " + e.Change)
			return protocol.PublishAck{}, err
		})
	}
	return f
}

func (f *feedFixture) serve(d *Directory, revision uint64, functions ...string) {
	f.t.Helper()
	q := clientwire.RegisterRequest{WorkerID: "w", Name: "w", Revision: revision}
	for _, id := range functions {
		q.Functions = append(q.Functions, clientwire.DeclaredFunction{Namespace: protocol.DefaultNamespace, ID: id})
	}
	_, err := d.Register(f.t.Context(), q)
	registrytest.NoError(f.t, err)
}

func (f *feedFixture) leave(d *Directory) {
	f.t.Helper()
	_, err := d.Deregister(f.t.Context(), clientwire.DeregisterRequest{WorkerID: "w"})
	registrytest.NoError(f.t, err)
}

// publishQueued publishes the changes that d has queued.
func (f *feedFixture) publishQueued(d *Directory) {
	for len(d.feed.changes) > 0 {
		if err := d.feed.announce(meshtest.Context(f.t), new(<-d.feed.changes)); err != nil {
			f.t.Error(err)
		}
	}
}

func (f *feedFixture) wantAnnounced(want int) {
	f.t.Helper()
	keys, err := f.a.store.bucket.Keys(f.t.Context(), announcedKey+">")
	registrytest.NoError(f.t, err)
	registrytest.Equal(f.t, "announced states", len(keys), want)
}

func TestFeed_AuditPublishesWhatAnotherRegistryLost(t *testing.T) {
	f := newFeedFixture(t, format.Newest)
	f.b.feed.turnTimeout = 0
	audit := func(want ...string) {
		t.Helper()
		doc, err := f.b.store.worker(t.Context(), "w")
		registrytest.NoError(t, err)
		if doc != nil {
			f.b.cache.apply(doc)
		} else {
			f.b.drop("w", f.b.cache.revisions()["w"])
		}
		registrytest.NoError(t, f.b.feed.audit(t.Context()))
		f.publishQueued(f.b)
		registrytest.Equal(t, "events", f.events.Take(), want)
	}
	f.serve(f.a, 1, "x")
	audit("w joined", "w +x")
	audit()
	f.serve(f.a, 2, "x", "y")
	audit("w +y")
	f.publishQueued(f.a) // its changes are outdated
	audit()
	f.leave(f.a)
	audit("w left", "w -x-y")
	f.wantAnnounced(0)
}

func TestFeed_OrdersChangesOfSeveralRegistries(t *testing.T) {
	f := newFeedFixture(t, format.Newest)
	f.b.feed.turnTimeout = meshtest.Timeout
	f.serve(f.a, 1, "x")
	f.leave(f.b)
	done := make(chan struct{})
	go func() {
		defer close(done)
		f.publishQueued(f.b)
	}()
	f.publishQueued(f.a)
	<-done
	registrytest.Equal(t, "events", f.events.Take(), []string{"w joined", "w +x", "w left", "w -x"})
	f.wantAnnounced(0)
}

func TestFeed_StoresNothingAtOldestLevel(t *testing.T) {
	f := newFeedFixture(t, format.Oldest)
	f.serve(f.a, 1, "x")
	f.publishQueued(f.a)
	registrytest.Equal(t, "events", f.events.Take(), []string{"w joined", "w +x"})
	f.wantAnnounced(0)
}
