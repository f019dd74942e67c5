package admission_test

import (
	"context"
	"encoding/json"
	"fmt"
	"reflect"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/waybill-mq/waybill/internal/security/admission"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

type item struct {
	Data    json.RawMessage `json:"data"`
	Filters json.RawMessage `json:"filters"`
	Large   [60]int64       `json:"-"`
}

type request struct {
	item

	Items  []item          `json:"items"`
	ByName map[string]item `json:"by_name"`
}

func list(element string, n int) string { return "[" + strings.Repeat(element+",", n) + element + "]" }

func TestMeasure_RefusesStructureButNotPayloads(t *testing.T) {
	long, deep := list("{}", 200_000), strings.Repeat("[", 100)+strings.Repeat("]", 100)
	for text, wantRefusal := range map[string]bool{
		`{"items":` + long + `}`: true, `{"items":` + list("null", 40_000) + `}`: true, `{"filters":` + long + `}`: true, long: true,
		`{"ITEMS":` + list("0", 40_000) + `}`: true, `{"\u0069tems":` + list("0", 40_000) + `}`: true,
		`{"filters":{"data":` + long + `}}`: true, `{"by_name":{"data":` + long + `}}`: true, `{"filters":` + deep + `}`: true,
		`{"data":"\\","items":` + long + `}`: true, `{"data":["\"]"],"items":` + long + `}`: true,

		`{"data":` + long + `}`: false, `{"items":[{"data" : ` + deep + `}]}`: false, `{"x":"\"` + long + `"}`: false,
		``: false, `"`: false, `]],:`: false, `{"data":[[`: false, `"\`: false,
	} {
		_, err := admission.Measure([]byte(text), reflect.TypeFor[request]())
		if got := protocol.CodeOf(err) == protocol.CodePayloadTooLarge; got != wantRefusal {
			t.Errorf("%.40s: got %v, want a refusal: %t", text, err, wantRefusal)
		}
	}
}

func TestMeasure_CoversDecodedMemory(t *testing.T) {
	for _, element := range []string{"{}", "null", `{"filters":{}}`} {
		text := []byte(`{"items":` + list(element, 10_000) + `}`)
		cost, err := admission.Measure(text, reflect.TypeFor[request]())
		var before, after runtime.MemStats
		var typed request
		var untyped any
		runtime.GC()
		runtime.ReadMemStats(&before)
		_, _ = json.Unmarshal(text, &typed), json.Unmarshal(text, &untyped)
		runtime.GC()
		runtime.ReadMemStats(&after)
		if used := int64(after.HeapAlloc) - int64(before.HeapAlloc); err != nil || used > cost {
			t.Errorf("%s: got the estimate %d and the error %v, want at least %d", element, cost, err, used)
		}
		runtime.KeepAlive([]any{typed, untyped})
	}
}

func TestMeasure_AcceptsLargestValidMessages(t *testing.T) {
	options := strings.Repeat(`"max_retries":1,`, 24) + `"max_retries":1`
	queues := strings.Repeat(`"a.q":{`+options+`},`, 999) + `"a.q":{}`
	text := fmt.Sprintf(`{"subscriptions":%s,"functions":%s,"application":{"queues":{%s}}}`, list("{"+options+"}", 4095), list(`{"namespace":"a","id":"f","concurrency":1}`, 4095), queues)
	cost, err := admission.Measure([]byte(text), reflect.TypeFor[clientwire.RegisterRequest]())
	if err != nil || cost > admission.MaxStructure/4*3 {
		t.Errorf("registration: got %d bytes and the error %v, want at most three quarters of the limit", cost, err)
	}
	text = fmt.Sprintf(`{"running":%s,"completed":%s}`, list(`""`, 65536), list(`{"token":"","outcome":"","error":"","retry_after_ms":1}`, 65536))
	if err := admission.Unmarshal([]byte(text), new(clientwire.InFlightReport)); err != nil {
		t.Errorf("report: got %v, want nil", err)
	}
}

func TestWithoutPayloads_KeepsOtherValues(t *testing.T) {
	const text, want = `{"data":{"a":"}"},"filters":[1],"items":[{"data":[[]]},{"data":"x"}]}`, `{"data":0,"filters":[1],"items":[{"data":0},{"data":"x"}]}`
	if got := admission.WithoutPayloads([]byte(text), reflect.TypeFor[request]()); string(got) != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// flood is a set of requests to one budget, which keep running until the test ends.
type flood struct {
	budget   *admission.Budget
	requests sync.WaitGroup
}

// send returns how many of n requests are running, and how many were refused. Each first calls handle.
func (f *flood) send(ctx context.Context, n int, endpoint, user string, structure int64, handle func(*admission.Ticket)) (running *atomic.Int64, refused int) {
	running = new(atomic.Int64)
	for range n {
		ticket, err := f.budget.Enter(endpoint, user, 100)
		if err != nil {
			refused++
			continue
		}
		f.requests.Go(func() {
			defer ticket.Leave()
			if ticket.Run(ctx, structure) == nil {
				handle(ticket)
				running.Add(1)
				<-ctx.Done()
			}
		})
	}
	synctest.Wait()
	return running, refused
}

func withFlood(t *testing.T, test func(ctx context.Context, t *testing.T, f *flood)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		f := &flood{budget: admission.NewBudget()}
		test(ctx, t, f)
		cancel()
		f.requests.Wait()
	})
}

func TestBudget_LimitsUsersAndInstance(t *testing.T) {
	withFlood(t, func(ctx context.Context, t *testing.T, f *flood) {
		t.Helper()
		for _, c := range []struct {
			endpoint, user       string
			n                    int
			structure            int64
			running, wantRefused int
		}{
			{"x", "alice", 10, 7 << 20, 4, 0},
			{"y", "alice", 10, 7 << 20, 0, 0}, // her share covers all endpoints
			{"z", "alice", 5000, 0, 32, 924},  // small requests need only a slot
			{"w", "alice", 40, 0, 32, 8},      // her full queue leaves her other endpoints usable
			{"x", "bob", 10, 7 << 20, 4, 0},   // she delays no other user
			{"x", "carol", 10, 7 << 20, 1, 0}, // the instance's memory is used up
			{"x", "dave", 1, 0, 1, 0},         // which delays no small request
			{"u", "erin", 3000, 0, 32, 978},   // she can queue half of what the others leave
			{"v", "", 5000, 0, 256, 0},
		} {
			if running, refused := f.send(ctx, c.n, c.endpoint, c.user, c.structure, func(*admission.Ticket) {}); running.Load() != int64(c.running) || refused != c.wantRefused {
				t.Errorf("%+v: got %d running and %d refused", c, running.Load(), refused)
			}
		}
	})
}

func TestTicket_WokenRequestsAreAdmittedAgain(t *testing.T) {
	for replySize, want := range map[int]int64{100: 32, 1 << 20: 7} {
		withFlood(t, func(ctx context.Context, t *testing.T, f *flood) {
			t.Helper()
			var parked atomic.Int64
			event := make(chan struct{})
			running, _ := f.send(ctx, 3000, "x", "alice", 0, func(ticket *admission.Ticket) {
				_ = ticket.Park(ctx, func() {
					parked.Add(1)
					<-event
					ticket.Replying(replySize)
				})
			})
			if parked.Load() != 3000 {
				t.Errorf("got %d parked requests, want 3000", parked.Load())
			}
			close(event)
			synctest.Wait()
			other, _ := f.send(ctx, 1, "x", "bob", 1<<20, func(*admission.Ticket) {})
			if running.Load() != want || other.Load() != 1 {
				t.Errorf("replies of %d bytes: got %d running and %d of another user, want %d and 1", replySize, running.Load(), other.Load(), want)
			}
		})
	}
}
