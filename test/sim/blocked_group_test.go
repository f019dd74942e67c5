//go:build sim

package sim

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// Wherever a migration has left the messages of a blocked group, the other groups finish and the run then fails.
func TestBlockedGroup_FailsRunAcrossMigrations(t *testing.T) {
	for name, path := range namedVariants(map[string][]backend{
		"remote":         {remoteBroker},
		"to remote":      {builtinBroker, remoteBroker},
		"to builtin":     {remoteBroker, builtinBroker},
		"there and back": {remoteBroker, builtinBroker, remoteBroker},
	}, "there and back") {
		for _, backlog := range variants(600, 1) { // 600 is more than a prefetch window
			t.Run(fmt.Sprintf("%s/backlog=%d", name, backlog), func(t *testing.T) {
				withRemoteQueue(t, func(f *fixture) { checkBlockedRun(f, path, backlog) })
			})
		}
	}
}

func checkBlockedRun(f *fixture, path []backend, backlog int) {
	options := []client.WorkOption{client.FIFO(), client.OnDeadLetter(protocol.DeadLetterBlock)}
	f.routeAllTo(path[0])
	k := f.work(options...)
	first := f.publish()
	outcome := k.next(first, 1)
	var later []string
	for _, b := range path {
		f.routeAllTo(b)
		for range backlog {
			later = append(later, f.publish())
		}
	}
	other := f.publishInGroup("other")
	outcome <- client.Reject(errScripted)
	k.next(other, 1) <- nil
	time.Sleep(aftermath)
	failed := f.wantOutcome(protocol.ExecutionFailed)

	f.must(k.client.Close(f.Context()))
	f.wantUnchanged("without a worker", failed)
	f.stop()
	f.start()
	f.wantUnchanged("after a restart", failed)
	k = f.work(options...)
	f.wantUnchanged("with a new worker", failed)

	_, err := admin.Redrive(f.Context(), f.admin, admin.Selection{All: true})
	f.must(err)
	redriven := harness.Receive(f, "the redriven message", k.deliveries)
	if redriven.ID != first {
		f.Fatalf("got message %s, want %s", redriven.ID, first)
	}
	redriven.End <- nil
	for _, id := range later {
		k.next(id, 1) <- nil
	}
	f.wantOutcome(protocol.ExecutionSucceeded)
}

// wantUnchanged requires that the execution keeps the outcome of want.
func (f *fixture) wantUnchanged(when string, want client.ExecutionStatus) {
	f.Helper()
	for range 2 { // the first request starts a check
		time.Sleep(aftermath)
		if got, err := f.producer.ExecutionStatus(f.Context(), "e"); err != nil || got.State != want.State || !got.EndedAt.Equal(want.EndedAt) {
			f.Fatalf("%s: got %+v (error %v), want the state %s since %v", when, got, err, want.State, want.EndedAt)
		}
	}
}

// Each group that resumes ends the bypass of the old segment. A backoff in the new one must not prevent the next bypass.
func TestBlockedGroup_IsBypassedAgainDuringBackoff(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		k := f.work(client.FIFO(), client.OnDeadLetter(protocol.DeadLetterBlock), client.Backoff(time.Hour))
		var blocker, successor string
		for _, group := range []string{"blocked", "resumed"} {
			blocker, successor = f.publishInGroup(group), f.publishInGroup(group)
			k.next(blocker, 1) <- client.Reject(errScripted)
		}
		f.routeAllTo(builtinBroker)
		k.next(f.publishInGroup("delayed"), 1) <- errScripted
		_, err := admin.Discard(f.Context(), f.admin, admin.Selection{MessageID: blocker})
		f.must(err)
		k.next(successor, 1) <- nil
		k.next(f.publishInGroup("healthy"), 1) <- nil
	})
}

func (f *fixture) publishInGroup(group string) (id string) {
	f.Helper()
	return harness.Publish(f, f.producer, client.Queue("e", "r"), "x", client.MessageGroup(group)).MessageID
}

// blockingLoad publishes numbered messages to FIFO groups. Some block their group until they are redriven.
type blockingLoad struct {
	*fixture

	published [4]int // by group

	mu      sync.Mutex
	handled [4]int // the highest number of each group
}

func (l *blockingLoad) publishTo(group int, blocks bool) {
	l.published[group]++
	harness.Publish(l, l.producer, client.Queue("e", "r"), fmt.Sprint(group, l.published[group], blocks), client.MessageGroup(strconv.Itoa(group)))
}

func (l *blockingLoad) handle(ctx context.Context, d *client.Delivery) error {
	var group, number int
	var blocks bool
	if _, err := fmt.Sscan(string(d.Data), &group, &number, &blocks); err != nil {
		return err
	}
	sleep(ctx, 50*time.Millisecond)
	l.mu.Lock()
	defer l.mu.Unlock()
	switch last := l.handled[group]; {
	case number != last+1 && number != last: // a crash can repeat the latest message
		l.Errorf("group %d: got message %d, want %d", group, number, last+1)
	case blocks && d.Generation == 0:
		return client.Reject(errScripted)
	}
	l.handled[group] = number
	return nil
}

func (l *blockingLoad) redriveAll() {
	l.await("a redrive", func() error {
		_, err := admin.Redrive(l.Context(), l.admin, admin.Selection{All: true})
		return err
	})
}

func TestBlockedGroup_KeepsOrderAcrossRandomMigrations(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		l, random := &blockingLoad{fixture: f}, harness.Random(t)
		harness.Work(f, f.producer, "e", "r", l.handle, client.FIFO(), client.OnDeadLetter(protocol.DeadLetterBlock), client.Concurrency(2))
		for range 20 {
			f.routeAllTo(pick(random, backends...))
			for range 8 {
				l.publishTo(random.IntN(len(l.published)), random.IntN(15) == 0)
			}
			time.Sleep(upTo(random, pick(random, 100*time.Millisecond, 4*time.Second)))
			switch random.IntN(10) {
			case 0:
				f.crashAndRestart()
			case 1, 2:
				l.redriveAll()
			}
		}
		_, err := f.producer.CloseExecution(f.Context(), "e")
		f.must(err)
		f.await("the run to succeed", func() error {
			status, err := f.producer.ExecutionStatus(f.Context(), "e")
			if status.State == protocol.ExecutionFailed {
				l.redriveAll()
			}
			if err == nil && status.State != protocol.ExecutionSucceeded {
				return fmt.Errorf("got %+v", status)
			}
			return err
		})
		l.mu.Lock()
		defer l.mu.Unlock()
		if l.handled != l.published {
			f.Errorf("got the last messages %v, want %v", l.handled, l.published)
		}
	})
}
