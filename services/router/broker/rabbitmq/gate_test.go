//go:build !no_rabbitmq

package rabbitmq

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// testGate returns a gate and a function that checks the messages it has forwarded since the
// last check, each as "id/routing key/expiration".
func testGate(t *testing.T) (g *gate, wantForwarded func(want ...string)) {
	t.Helper()
	var mu sync.Mutex
	var got []string
	g = newGate(t.Context(), &sync.WaitGroup{}, &newQueues{epoch: new(atomic.Uint64)}, func(o *outgoing) {
		mu.Lock()
		defer mu.Unlock()
		got = append(got, o.message.MessageId+"/"+o.key+"/"+o.message.Expiration)
	})
	t.Cleanup(g.running.Wait)
	return g, func(want ...string) {
		t.Helper()
		synctest.Wait()
		mu.Lock()
		defer mu.Unlock()
		if !slices.Equal(got, want) {
			t.Errorf("got forwarded messages %q, want %q", got, want)
		}
		got = nil
	}
}

func TestGate_HoldsOnlyAffectedTargetInOrder(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g, wantForwarded := testGate(t)
		q, topic := g.queues.add("new", false), target{exchange: "topic"}
		g.write(&outgoing{target: topic, queues: []string{"old", "new"}, message: amqp.Publishing{MessageId: "1"}})
		g.write(&outgoing{target: topic, queues: []string{"old"}, message: amqp.Publishing{MessageId: "2"}})
		g.write(&outgoing{key: "old"})
		wantForwarded("/old/")
		g.queues.remove("new", q)
		wantForwarded("1//", "2//")
		if got := g.size.Load(); got != 0 {
			t.Errorf("got %d bytes held, want 0", got)
		}
	})
}

func TestGate_DoesNotLengthenRetryDelay(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g, wantForwarded := testGate(t)
		g.queues.add("short", false)
		long := g.queues.add("long", false)
		g.write(&outgoing{key: "short", mainQueue: "main", due: time.Now().Add(time.Second)})
		g.write(&outgoing{key: "long", mainQueue: "main", due: time.Now().Add(5 * time.Second)})
		wantForwarded()
		<-time.After(time.Second)
		wantForwarded("/main/")
		g.queues.remove("long", long)
		wantForwarded("/long/4000")
	})
}

func TestGate_FailsMessagesForSuspectQueue(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g, wantForwarded := testGate(t)
		q, result := g.queues.add("new", false), make(chan error, 1)
		g.write(&outgoing{key: "new", done: func(err error) { result <- err }})
		close(q.suspect)
		if err := <-result; !errors.Is(err, errRecovering) {
			t.Errorf("got %v, want %v", err, errRecovering)
		}
		wantForwarded()
	})
}

func TestGate_KeptMessageWaitsOnlyForCreation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g, wantForwarded := testGate(t)
		write := func(id string, isKept bool) {
			g.write(&outgoing{key: "new", isKept: isKept, message: amqp.Publishing{MessageId: id}})
		}
		q := g.queues.add("new", false)
		write("1", true)
		wantForwarded()
		close(q.created)
		wantForwarded("1/new/")
		write("2", true)
		wantForwarded("2/new/")
		write("3", false)
		write("4", true)
		wantForwarded()
		g.queues.remove("new", q)
		wantForwarded("3/new/", "4/new/")
	})
}

func TestGate_KeptMessageAvoidsQueueThatMayBeBroken(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g, wantForwarded := testGate(t)
		adopted, crashed, result := g.queues.add("adopted", true), g.queues.add("crashed", false), make(chan error, 1)
		close(crashed.created)
		g.queues.epoch.Add(1)
		g.write(&outgoing{key: "adopted", isKept: true})
		g.write(&outgoing{key: "crashed", isKept: true, done: func(err error) { result <- err }})
		<-crashed.needed
		close(crashed.suspect)
		if err := <-result; !errors.Is(err, errRecovering) {
			t.Errorf("got %v, want %v", err, errRecovering)
		}
		wantForwarded()
		g.queues.remove("adopted", adopted)
		wantForwarded("/adopted/")
	})
}
