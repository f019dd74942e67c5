//go:build sim

package sim

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
	"github.com/waybill-mq/waybill/test/harness"
)

// bank is an application with one named queue or stage, whose handler takes a second and records when it ran.
type bank struct {
	*world

	key      string // of the declaration
	to       client.Destination
	producer *client.Client
	mu       sync.Mutex
	runs     []*transfer
}

// transfer is a payload of the bank, and one run of its handler.
type transfer struct {
	Account string `json:"account"`
	N       int    `json:"n"`

	began, ended time.Time
}

func withBank(t *testing.T, scenario func(*bank)) {
	for _, b := range backends {
		for key, to := range map[string]client.Destination{"bank.q": client.Job("bank.q", "default", "f"), "*/bank.s": client.Queue("e", "bank.s")} {
			t.Run(fmt.Sprint(b, "/", key), func(t *testing.T) {
				simulate(t, testseed.Seed(t), b, func(w *world) {
					scenario(&bank{world: w, key: key, to: to, producer: w.connect(w.newHost("producer"))})
				})
			})
		}
	}
}

// deploy starts a worker that declares o. It handles messages only if serves is set.
func (b *bank) deploy(o protocol.QueueOptions, serves bool) *client.Client {
	c := b.connect(b.newHost("worker"), client.Application("bank", map[string]protocol.QueueOptions{b.key: o}))
	suffix := ""
	if !serves {
		suffix = "-other"
	}
	_, err := c.WorkAll(b.Context(), "bank.s"+suffix, b.handle)
	b.must(err)
	if serves {
		_, err = c.Handle(b.Context(), "bank", "f", func(ctx context.Context, _ []byte) ([]byte, error) {
			return []byte("null"), b.handle(ctx, client.JobFromContext(ctx))
		})
		b.must(err)
	}
	return c
}

func (b *bank) handle(_ context.Context, d *client.Delivery) error {
	run := &transfer{began: time.Now()}
	err := json.Unmarshal(d.Data, run)
	time.Sleep(time.Second)
	b.mu.Lock()
	defer b.mu.Unlock()
	run.ended, b.runs = time.Now(), append(b.runs, run)
	return err
}

// send publishes the numbers from first to last for each account.
func (b *bank) send(accounts string, first, last int, opts ...client.PublishOption) {
	for n := first; n <= last; n++ {
		for _, account := range accounts {
			harness.Publish(b, b.producer, b.to, fmt.Sprintf(`{"account": "%c", "n": %d}`, account, n), opts...)
		}
	}
}

// finished waits for n runs, and returns them in the order in which they began.
func (b *bank) finished(n int) (runs []*transfer) {
	b.Helper()
	b.await("the handlers", func() error {
		b.mu.Lock()
		defer b.mu.Unlock()
		if runs = slices.Clone(b.runs); len(runs) < n {
			return fmt.Errorf("got %d runs, want %d", len(runs), n)
		}
		return nil
	})
	slices.SortStableFunc(runs, func(x, y *transfer) int { return x.began.Compare(y.began) })
	return runs
}

// checkOrder checks that the runs of each account are in order and do not overlap, and that two accounts have overlapped.
func (b *bank) checkOrder(runs []*transfer) {
	b.Helper()
	latest, isParallel := map[string]*transfer{}, false
	for i, run := range runs {
		if before := latest[run.Account]; before != nil && (run.N <= before.N || run.began.Before(before.ended)) {
			b.Errorf("account %s: got %d at %v, want it after %d has ended at %v", run.Account, run.N, run.began, before.N, before.ended)
		}
		latest[run.Account] = run
		isParallel = isParallel || i > 0 && run.began.Before(runs[i-1].ended)
	}
	if !isParallel {
		b.Error("got one handler at a time, want the accounts in parallel")
	}
}

var byAccount = protocol.QueueOptions{Type: protocol.TypeFIFO, GroupField: "account"}

func TestRevision_FIFOAppliesWhileJobIsScheduled(t *testing.T) {
	withBank(t, func(b *bank) {
		b.deploy(protocol.QueueOptions{}, false)
		b.send("a", 100, 100, client.Delay(30*24*time.Hour))
		b.send("a", 9, 9, client.Delay(9*time.Second))
		b.send("ab", 1, 3)
		b.deploy(byAccount, true)
		b.send("abc", 4, 8)
		runs := b.finished(22)
		b.checkOrder(runs)
		if runs[6].N != 4 || runs[6].began.Before(runs[5].ended) {
			b.Errorf("got %+v as the seventh run, want a newer message after all older ones", runs[6])
		}
	})
}

func TestRevision_SurvivesRestart(t *testing.T) {
	withBank(t, func(b *bank) {
		b.deploy(protocol.QueueOptions{}, false)
		b.send("ab", 1, 3)
		b.deploy(byAccount, false)
		b.send("ab", 4, 5)
		b.crashAndRestart()
		b.deploy(byAccount, true)
		b.checkOrder(b.finished(10))
	})
}

func TestRevision_OlderMessagesKeepOrderWhenFIFOEnds(t *testing.T) {
	withBank(t, func(b *bank) {
		b.deploy(byAccount, false)
		b.send("ab", 1, 3)
		b.deploy(protocol.QueueOptions{}, false)
		time.Sleep(time.Second)
		b.send("a", 4, 6)
		b.crashAndRestart()
		b.deploy(protocol.QueueOptions{}, true)
		runs := b.finished(9)
		b.checkOrder(runs[:6])
		if runs[6].began.Before(runs[5].ended) || runs[8].began.After(runs[6].ended) {
			b.Errorf("got the newer runs %+v and %+v after %+v, want them together after the older ones", runs[6], runs[8], runs[5])
		}
	})
}

func TestRevision_AppliesPriorityAndDelay(t *testing.T) {
	withBank(t, func(b *bank) {
		b.deploy(protocol.QueueOptions{}, false)
		b.send("a", 1, 4)
		o := protocol.QueueOptions{MaxPriority: 9, PriorityField: "n", QueueConcurrency: 1}
		b.deploy(o, true)
		if runs := b.finished(4); runs[1].N < runs[2].N || runs[2].N < runs[3].N {
			b.Errorf("got %d, %d and %d after the first run, want falling priorities", runs[1].N, runs[2].N, runs[3].N)
		}
	})
	withBank(t, func(b *bank) {
		b.deploy(protocol.QueueOptions{}, false)
		published := time.Now()
		b.send("a", 1, 1)
		b.deploy(protocol.QueueOptions{DelayMs: protocol.Some[int64](60_000)}, true)
		if waited := b.finished(1)[0].began.Sub(published); waited < 59*time.Second {
			b.Errorf("got the first delivery after %v, want a minute", waited)
		}
	})
}

func TestUniqueKey_SuccessorWaitsForHandlerThatTimedOut(t *testing.T) {
	simulate(t, testseed.Seed(t), builtinBroker, func(w *world) {
		b := &bank{world: w, key: "*/bank.s", to: client.Queue("e", "bank.s"), producer: w.connect(w.newHost("producer"))}
		b.deploy(protocol.QueueOptions{TimeoutMs: 200, MaxRetries: 1}, true)
		b.send("a", 1, 1, client.UniqueKey("k"))
		time.Sleep(500 * time.Millisecond)
		b.send("a", 2, 3, client.UniqueKey("k"))
		if runs := b.finished(2); runs[1].N != 2 || runs[1].began.Before(runs[0].ended) {
			b.Errorf("got %+v, want message 2 after %+v", runs[1], runs[0])
		}
	})
}
