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
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
	"github.com/waybill-mq/waybill/test/harness"
)

const shopQueue, shopStage = "shop.q", "*/shop.s"

// shop is an application with a named queue and a stage. It checks that each handles its messages in order.
type shop struct {
	*world

	producer *client.Client
	sent     int
	mu       sync.Mutex
	handled  map[string]int // the highest number, by queue
}

func withShop(t *testing.T, scenario func(*shop)) {
	for _, b := range backends {
		t.Run(fmt.Sprint(b), func(t *testing.T) {
			simulate(t, testseed.Seed(t), b, func(w *world) {
				scenario(&shop{world: w, producer: w.connect(w.newHost("producer")), handled: map[string]int{}})
			})
		})
	}
}

// deploy starts a worker that declares FIFO groups by the given field.
func (s *shop) deploy(field string) *client.Client {
	o := protocol.QueueOptions{Type: protocol.TypeFIFO, GroupField: field}
	c := s.connect(s.newHost("worker"), client.Application("shop", map[string]protocol.QueueOptions{shopQueue: o, shopStage: o}))
	_, err := c.WorkAll(s.Context(), "shop.s", s.handler(shopStage))
	s.must(err)
	_, err = c.Handle(s.Context(), "shop", "f", func(ctx context.Context, _ []byte) ([]byte, error) {
		return []byte("null"), s.handler(shopQueue)(ctx, client.JobFromContext(ctx))
	})
	s.must(err)
	return c
}

func (s *shop) handler(queue string) client.Handler {
	return func(_ context.Context, d *client.Delivery) error {
		var m struct{ N int }
		err := json.Unmarshal(d.Data, &m)
		time.Sleep(time.Duration(m.N%2) * 200 * time.Millisecond) // the next message overtakes unless it has the same group
		s.mu.Lock()
		defer s.mu.Unlock()
		if m.N > s.handled[queue]+1 {
			s.Errorf("%s: got message %d, want %d", queue, m.N, s.handled[queue]+1)
		}
		s.handled[queue] = max(s.handled[queue], m.N)
		return err
	}
}

// send publishes n messages to each queue. All have one group by the field a, and another by the field b.
func (s *shop) send(n int) {
	for range n {
		s.sent++
		for _, to := range []client.Destination{client.Job(shopQueue, "default", "f"), client.Queue("e", "shop.s")} {
			s.await("a publish", func() error {
				_, err := s.producer.Publish(s.Context(), to, fmt.Appendf(nil, `{"a": 1, "b": 2, "n": %d}`, s.sent))
				return err
			})
		}
	}
}

func (s *shop) checkGroups(field string) error {
	for _, queue := range []string{shopQueue, shopStage} {
		r, err := mesh.Call(meshtest.Context(s), s.admin, wire.OpQueueOptions, wire.OptionsRequest{Queue: queue})
		if err != nil {
			return err
		}
		if got := r.Options["group_field"]; got.Value != field || got.Pending {
			return fmt.Errorf("%s: got the group field %+v, want %v", queue, got, field)
		}
	}
	return nil
}

// settle waits until the group field applies and all messages are handled.
func (s *shop) settle(field string) {
	s.Helper()
	s.await("the groups", func() error { return s.checkGroups(field) })
	s.await("the messages", func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.handled[shopQueue] != s.sent || s.handled[shopStage] != s.sent {
			return fmt.Errorf("got %v, want %d each", s.handled, s.sent)
		}
		return nil
	})
}

func TestDeclarations_FirstWorkerKeepsOrderOfEarlierMessages(t *testing.T) {
	withShop(t, func(s *shop) {
		_, err := mesh.Request[protocol.DefineReply](meshtest.Context(s), s.admin, clientwire.SubjectDefine, protocol.DefineRequest{Queue: shopQueue, Application: "shop"})
		s.must(err)
		s.send(30)
		s.deploy("a")
		s.send(10)
		s.must(s.checkGroups("a"))
		s.settle("a")
	})
}

func TestDeclarations_RegroupingKeepsOrderAcrossFaults(t *testing.T) {
	withShop(t, func(s *shop) {
		s.deploy("a")
		stall := func(i *instance) { i.current.Load().host.stall(outbound, 7*time.Second) }
		for _, inject := range []func(){
			func() {},
			func() { s.each("registry", stall) },
			func() { s.instance("registry-a").crash() },
			func() { s.instance("router-a").crash() },
			func() { s.crashAndRestart() },
		} {
			newer := s.deploy("b")
			s.settle("b")
			s.send(4)
			rollBack := func() { s.background.Go(func() { newer.Close(s.Context()) }) }
			if s.net.awaitWrite([]string{"change/"}, 0, time.Minute, rollBack) == nil {
				s.Fatal("no shard has stored the rollback")
			}
			time.Sleep(upTo(s.random, 20*latency))
			inject()
			for range 10 {
				s.send(4)
				time.Sleep(upTo(s.random, time.Second))
			}
			s.start()
			s.settle("a")
		}
	})
}

func TestDeclarations_FleetStartsAndStopsAtOnce(t *testing.T) {
	withShop(t, func(s *shop) {
		workers := make([]*client.Client, 50)
		var all sync.WaitGroup
		for i := range workers {
			all.Go(func() { workers[i] = s.deploy([]string{"a", "n"}[i%2]) })
			time.Sleep(latency)
		}
		time.Sleep(50 * latency)
		last := s.deploy("b")
		all.Wait()
		s.send(4)
		s.settle("b")
		for _, c := range workers {
			all.Go(func() { c.Close(s.Context()) })
		}
		all.Wait()
		s.must(last.Close(s.Context()))
		s.crashAndRestart()
		s.settle("b")
		s.send(1)
	})
}

func TestClose_FinalStageReadsResultsOfStages(t *testing.T) {
	withQueueOnEachBroker(t, func(f *fixture) {
		c := f.connect(f.newHost("worker"), client.Application("shop", map[string]protocol.QueueOptions{shopStage: {}}))
		_, err := c.WorkAll(f.Context(), "shop.s", func(ctx context.Context, d *client.Delivery) error {
			total := len(d.Data)
			if total == 0 {
				for result, err := range d.Results(ctx) {
					if err != nil {
						return err
					}
					total += len(result.Data)
				}
			}
			d.SetResult(make([]byte, total))
			return nil
		})
		f.must(err)
		stage := client.Queue("e", "shop.s")
		for _, payload := range []string{"a", "bb", "cccc"} {
			harness.Publish(f, f.producer, stage, payload)
		}
		_, err = f.producer.WaitExecution(f.Context(), "e")
		f.must(err)
		f.crashAndRestart()
		_, err = f.producer.CloseExecutionWith(f.Context(), "e", client.Ending{Final: &client.Message{To: stage}})
		f.must(err)
		if got, err := f.producer.WaitExecutionResult(f.Context(), "e"); len(got) != 7 || err != nil {
			f.Errorf("got %d bytes and %v, want the 7 bytes of all results", len(got), err)
		}
	})
}
