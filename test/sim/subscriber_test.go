//go:build sim

package sim

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
)

const (
	subscriberSteps = 12
	// longestAbsence exceeds the mesh's default retention and the grace period after a failover.
	longestAbsence = 80 * time.Second
)

// event is the payload of a topic message.
type event struct {
	Serial int    `json:"n"`
	Region string `json:"region"`
}

// subscriber is a program that observes the topic, and can be stopped and started again.
type subscriber struct {
	name    string
	region  string // its filter; empty for none
	options []client.WorkOption

	host   *host
	client *client.Client // nil while it is offline
	got    map[int]bool   // by serial; guarded by audience.mu, and shared by replicas
}

// audience is a topic with subscribers whose names are stable. They come and go at random while the mesh has faults.
type audience struct {
	*world

	producer    *client.Client
	subscribers []*subscriber
	serial      int

	mu        sync.Mutex
	confirmed []event
}

func startAudience(w *world) *audience {
	a, shared := &audience{world: w, producer: w.connect(w.newHost("producer"))}, map[int]bool{}
	add := func(name, region string, got map[int]bool, options ...client.WorkOption) {
		if region != "" {
			options = append(options, client.Filter(fmt.Sprintf(`{"input.region":{"$eq":%q}}`, region)))
		}
		a.subscribers = append(a.subscribers, &subscriber{name: name, region: region, options: options, got: got})
	}
	add("observer", "", map[int]bool{}, client.ObserverID("audit"))
	add("device", "north", map[int]bool{}, client.ObserverID("0b7c1f0e-5d0a-4c59-9a36-3f1f6f1c2d4e"))
	add("replica-1", "", shared, client.ConsumerGroup("mail"))
	add("replica-2", "", shared, client.ConsumerGroup("mail"))
	add("north", "north", map[int]bool{}, client.ConsumerGroup("regions"))
	add("south", "south", map[int]bool{}, client.ConsumerGroup("regions"))
	w.Cleanup(func() {
		for _, s := range a.subscribers {
			a.leave(s, true)
		}
	})
	for _, s := range a.subscribers {
		a.join(s)
	}
	return a
}

// join starts s if it is offline.
func (a *audience) join(s *subscriber) {
	if s.client != nil {
		return
	}
	a.trace.addf("start %s", s.name)
	s.host = a.newHost("worker-" + s.name)
	a.await(s.name+" to connect", func() (err error) {
		s.client, err = a.dial(s.host, client.Name(s.name), client.DrainTimeout(time.Second))
		return err
	})
	a.await(s.name+" to subscribe", func() error {
		_, err := s.client.Observe(meshtest.Context(a), topic, func(_ context.Context, d *client.Delivery) error {
			var e event
			if err := json.Unmarshal(d.Data, &e); err != nil || !s.wants(e) {
				a.Errorf("%s got %s, which does not match its filter: %v", s.name, d.Data, err)
			}
			a.mu.Lock()
			defer a.mu.Unlock()
			s.got[e.Serial] = true
			return nil
		}, s.options...)
		return err
	})
}

// leave stops s if it is running. After a crash, the mesh must notice the absence by itself.
func (a *audience) leave(s *subscriber, crashes bool) {
	if s.client == nil {
		return
	}
	a.trace.addf("stop %s, crash: %v", s.name, crashes)
	if crashes {
		s.host.cut(forever)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	s.client.Close(ctx)
	s.client = nil
}

func (s *subscriber) wants(e event) bool { return s.region == "" || s.region == e.Region }

// publish publishes an event for each region, and records those that the mesh confirms.
func (a *audience) publish() {
	for _, region := range []string{"north", "south", "west"} {
		a.serial++
		e := event{a.serial, region}
		payload, _ := json.Marshal(e)
		switch _, err := a.producer.Publish(a.Context(), client.Topic(topic), payload); {
		case err == nil:
			a.confirmed = append(a.confirmed, e)
		case !isTransient(err):
			a.Errorf("publishing %s: %v", payload, err)
		}
	}
}

// disrupt begins a random fault of the mesh. world.start ends those that do not end by themselves.
func (a *audience) disrupt() {
	router := pick(a.random, "router-a", "router-b")
	faults := map[string]func(){
		"crash":      func() { a.each(router, (*instance).crash) },
		"restart":    func() { a.each(router, (*instance).stop) },
		"registries": func() { a.each("registry", (*instance).crash) },
		"mesh":       a.crashAndRestart,
		"broker":     func() { a.each("router", func(i *instance) { i.current.Load().link.Cut(time.Second, latency) }) },
	}
	name := pick(a.random, "crash", "crash", "restart", "registries", "mesh", "broker")
	a.trace.addf("FAULT %s (%s)", name, router)
	faults[name]()
}

// wantAllDelivered starts every subscriber, and waits until each has got the confirmed messages that match its filter.
func (a *audience) wantAllDelivered() {
	for _, s := range a.subscribers {
		a.join(s)
	}
	if len(a.confirmed) == 0 {
		a.Error("no publish was confirmed")
	}
	a.await("every confirmed message", func() error {
		a.mu.Lock()
		defer a.mu.Unlock()
		for _, s := range a.subscribers {
			for _, e := range a.confirmed {
				if s.wants(e) && !s.got[e.Serial] {
					return fmt.Errorf("%s has not got %+v", s.name, e)
				}
			}
		}
		return nil
	})
}

// runOfflineSubscribers stops and starts random subscribers before and during faults, and publishes throughout.
func runOfflineSubscribers(w *world) (faults int) {
	a := startAudience(w)
	someLeave := func() {
		for _, s := range subset(w, a.subscribers, w.random.IntN(3)) {
			a.leave(s, w.random.IntN(2) == 0)
		}
	}
	for range subscriberSteps {
		someLeave()
		if w.random.IntN(2) == 0 {
			a.disrupt()
			someLeave()
			faults++
		}
		a.publish()
		time.Sleep(upTo(w.random, pick(w.random, time.Second, longestFault, longestAbsence)))
		a.publish()
		w.start()
		for _, s := range subset(w, a.subscribers, w.random.IntN(4)) {
			a.join(s)
		}
	}
	a.wantAllDelivered()
	return faults
}

// A subscriber with a generated id becomes an orphan in the same time.
func TestOfflineSubscribers_GetEveryMessageAfterFailovers(t *testing.T) {
	for _, b := range backends {
		t.Run(string(b), func(t *testing.T) {
			simulate(t, testseed.Seed(t), b, func(w *world) {
				a, generated := startAudience(w), &subscriber{name: "generated", got: map[int]bool{}}
				a.join(generated)
				a.leave(generated, false)
				for i, s := range a.subscribers[:len(a.subscribers)-1] {
					a.leave(s, i%2 == 0)
				}
				for _, router := range []string{"router-a", "router-b"} {
					w.each(router, (*instance).crash)
					time.Sleep(longestAbsence)
					a.publish()
					w.start()
				}
				a.wantOffline(longestAbsence)
				a.wantAllDelivered()
				page, err := mesh.Call(meshtest.Context(w), w.admin, wire.OpObservers, wire.ObserversRequest{Orphans: true})
				w.must(err)
				if len(page.Observers) != 1 || page.Observers[0].Receiving {
					t.Errorf("got the offline observers %+v, want one that no longer receives the topic", page.Observers)
				}
			})
		})
	}
}

// wantOffline checks the gauge on which the alert for offline observers depends.
func (a *audience) wantOffline(atLeast time.Duration) {
	all, _, err := admin.Stats(meshtest.Context(a), a.admin)
	a.must(err)
	var longest float64
	for _, s := range all {
		longest = max(longest, s.Gauges["observer_offline_seconds"])
	}
	if longest < atLeast.Seconds() {
		a.Errorf("got observer_offline_seconds %v, want at least %v", longest, atLeast.Seconds())
	}
}
