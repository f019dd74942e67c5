package relay

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/security/secretref"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// fake is a table and a mesh. A row's payload is its name.
type fake struct {
	mu       sync.Mutex
	rows     map[string][]row // by destination
	refused  map[int64]error
	errors   map[string]error // the result of publishing a row
	stored   []string
	lastID   int64
	latency  map[string]time.Duration
	revoked  error
	isCutOff bool
	claims   int
	// lacksChains makes the mesh behave as with a remote broker.
	lacksChains bool
	pipelines   int // the calls that have published
}

// add inserts rows whose names have the form NAME or NAME@GROUP.
func (f *fake) add(destination string, names ...string) {
	f.change(func() {
		for _, name := range names {
			_, group, _ := strings.Cut(name, "@")
			f.lastID++
			f.rows[destination] = append(f.rows[destination], row{id: f.lastID, payload: []byte(name), group: group})
		}
	})
}

func (f *fake) change(apply func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	apply()
}

func (f *fake) destinations(context.Context) (all []string, _ error) {
	f.change(func() { all = slices.Sorted(maps.Keys(f.rows)) })
	return all, nil
}

func (*fake) listen(ctx context.Context, _ func(string)) error {
	<-ctx.Done()
	return ctx.Err()
}

func (f *fake) claim(_ context.Context, destination string, limit int, publish func([]row) outcome) error {
	var rows []row
	f.change(func() {
		f.claims++
		blocked := map[string]bool{}
		for _, r := range f.rows[destination] {
			if f.refused[r.id] != nil {
				blocked[r.group] = r.group != ""
			} else if !blocked[r.group] && len(rows) < limit {
				rows = append(rows, r)
			}
		}
	})
	if len(rows) == 0 {
		return nil
	}
	f.record(destination, publish(rows))
	return nil
}

func (f *fake) claimStarts(_ context.Context, destinations []string, start func(map[string]row) map[string]outcome) error {
	rows, size := map[string]row{}, 0
	f.change(func() {
		f.claims++
		for _, destination := range destinations {
			if i := slices.IndexFunc(f.rows[destination], func(r row) bool { return f.refused[r.id] == nil }); i >= 0 && size < maxBatchBytes {
				r := f.rows[destination][i]
				r.isLast = i == len(f.rows[destination])-1
				rows[destination], size = r, size+len(r.payload)
			}
		}
	})
	for destination, result := range start(rows) {
		f.record(destination, result)
	}
	return nil
}

func (f *fake) record(destination string, result outcome) {
	f.change(func() {
		maps.Copy(f.refused, result.refused)
		f.rows[destination] = slices.DeleteFunc(f.rows[destination], func(r row) bool { return slices.Contains(result.published, r.id) })
	})
}

// PublishMany fails the messages after a temporary error, and continues after a refusal, as the mesh does.
func (f *fake) PublishMany(ctx context.Context, messages []client.Message) ([]client.Result, error) {
	f.change(func() { f.pipelines++ })
	return f.publish(ctx, messages), nil
}

func (f *fake) PublishChain(ctx context.Context, messages []client.Message) (int, error) {
	if f.lacksChains {
		return 0, protocol.Errorf(protocol.CodeUnsupported, "no chains")
	}
	f.change(func() { f.pipelines++ })
	for i := range messages {
		if err := f.publish(ctx, messages[i:i+1])[0].Err; err != nil {
			return i, err
		}
	}
	return len(messages), nil
}

func (f *fake) publish(ctx context.Context, messages []client.Message) (results []client.Result) {
	var failure error
	for _, m := range messages {
		if !sleep(ctx, f.latency[string(m.Data)]) {
			failure = protocol.Errorf(protocol.CodeTimeout, "timed out")
		}
		f.change(func() {
			err := failure
			if err == nil {
				err = f.errors[string(m.Data)]
			}
			if err == nil {
				f.stored = append(f.stored, string(m.Data))
			} else if !isRefusal(err) && protocol.CodeOf(err) != protocol.CodeNotFound {
				failure = protocol.Errorf(protocol.CodeUnavailable, "an earlier message failed")
			}
			results = append(results, client.Result{Err: err})
		})
	}
	return results
}

func (f *fake) SendEncodedStart(ctx context.Context, execution string, request []byte) (err error) {
	sleep(ctx, f.latency["start"])
	f.change(func() {
		if err = f.errors[string(request)]; err == nil {
			f.stored = append(f.stored, execution+":"+string(request))
		}
	})
	return err
}

func (f *fake) Err() error { return f.revoked }

func (f *fake) isConnected() bool { return !f.isCutOff }

// run runs a relay for d and then stops it.
func (f *fake) run(t *testing.T, d time.Duration) {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	New(f, f, time.Second, slog.New(slog.DiscardHandler)).Run(ctx)
}

func (f *fake) want(t *testing.T, stored string, refused int) {
	t.Helper()
	if got := strings.Join(f.stored, " "); got != stored || len(f.refused) != refused {
		t.Errorf("got the messages %q and the refusals %v, want %q and %d", got, f.refused, stored, refused)
	}
}

// inBubble runs test on a mesh with chains, and on one without.
func inBubble(t *testing.T, test func(t *testing.T, f *fake)) {
	t.Helper()
	for _, lacksChains := range []bool{false, true} {
		t.Run(fmt.Sprint("lacksChains=", lacksChains), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				test(t, &fake{
					rows: map[string][]row{}, refused: map[int64]error{}, errors: map[string]error{}, latency: map[string]time.Duration{}, lacksChains: lacksChains,
				})
			})
		})
	}
}

func TestRelay_PipelinesGroupOnlyInChain(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fake) {
		f.add("/topic/t", "1@a", "2@a", "3", "4@a")
		f.run(t, time.Second)
		f.want(t, "1@a 2@a 3 4@a", 0)
		if want := map[bool]int{false: 1, true: 3}[f.lacksChains]; f.pipelines != want {
			t.Errorf("got %d pipelines, want %d", f.pipelines, want)
		}
	})
}

func TestRelay_InvalidRowEndsChain(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fake) {
		f.add("/topic/t", "1@a", "2@a", "3@a", "4@b", "5@b")
		f.rows["/topic/t"][1].headers = map[string]string{protocol.HeaderDelayMs: "soon"}
		f.run(t, time.Second)
		f.want(t, "1@a 4@b 5@b", 1)
	})
}

func TestRelay_RecordsRefusalThatOutlastsItsBatch(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fake) {
		f.add("/topic/t", "1@a", "2@a", "3")
		f.errors["1@a"], f.latency["1@a"] = protocol.Errorf(protocol.CodePayloadTooLarge, "too large"), 2*batchDuration
		f.run(t, time.Minute)
		f.want(t, "3", 1)
	})
}

func TestRelay_RefusalBlocksOnlyItsGroup(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fake) {
		f.add("/topic/t", "1@a", "2@a", "3@b", "4", "5@a", "6", "7@b")
		f.errors["2@a"] = protocol.Errorf(protocol.CodePayloadTooLarge, "too large")
		f.errors["4"] = protocol.Errorf(protocol.CodeLimitExceeded, "headers exceed the broker's limit")
		f.run(t, time.Minute)
		f.want(t, "1@a 3@b 6 7@b", 2)
	})
}

func TestRelay_RefusesConflictingStartAndRetriesUnknownQueue(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fake) {
		f.add("/start/e", "1", "2", "3", "4")
		f.errors["2"] = protocol.Errorf(protocol.CodeConflict, "another start")
		f.errors["3"] = protocol.Errorf(protocol.CodeNotFound, "unknown queue")
		f.run(t, time.Minute)
		f.want(t, "e:1", 1)
		delete(f.errors, "3")
		f.run(t, time.Minute)
		f.want(t, "e:1 e:3 e:4", 1)
	})
}

func TestRelay_StartsShareTransactionsButNotFailures(t *testing.T) {
	const starts = 1000
	inBubble(t, func(t *testing.T, f *fake) {
		f.latency["start"] = 10 * time.Millisecond
		for i := range starts {
			f.add(fmt.Sprint("/start/e", i), strconv.Itoa(i))
		}
		f.errors["500"] = protocol.Errorf(protocol.CodeConflict, "another start")
		f.errors["501"] = protocol.Errorf(protocol.CodeUnavailable, "failover")
		f.run(t, 100*time.Millisecond) // one transaction for each takes 1.25 s
		if got := len(slices.Compact(slices.Sorted(slices.Values(f.stored)))); got != starts-2 || len(f.stored) != got || len(f.refused) != 1 {
			t.Errorf("got %d starts of %d executions and the refusals %v, want %d and one", len(f.stored), got, f.refused, starts-2)
		}
		f.stored, f.errors["501"] = nil, nil
		f.run(t, time.Second)
		f.want(t, "e501:501", 1)
	})
}

func TestRelay_StartNeedsOneTransaction(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fake) {
		f.add("/start/e", "1")
		f.run(t, time.Millisecond)
		f.want(t, "e:1", 0)
		if f.claims != 1 {
			t.Errorf("got %d transactions, want 1", f.claims)
		}
	})
}

func TestRelay_LargeStartsDoNotWaitForTheNextSearch(t *testing.T) {
	const starts = 3 * maxClaims
	inBubble(t, func(t *testing.T, f *fake) {
		f.latency["start"] = 10 * time.Millisecond
		for i := range starts {
			f.add(fmt.Sprint("/start/e", i), strings.Repeat("x", maxBatchBytes/2))
		}
		f.run(t, 500*time.Millisecond)
		if len(f.stored) != starts {
			t.Errorf("got %d starts, want %d", len(f.stored), starts)
		}
	})
}

func TestRelay_RetriesTemporaryFailuresInOrder(t *testing.T) {
	for _, code := range []protocol.Code{
		protocol.CodeTimeout, protocol.CodeUnavailable, protocol.CodeQuotaExceeded, protocol.CodeLimitExceeded, protocol.CodeInternal, "FROM_A_NEWER_MESH",
	} {
		inBubble(t, func(t *testing.T, f *fake) {
			f.add("/topic/t", "1@a", "2@b", "3@a", "4")
			f.errors["2@b"] = protocol.Errorf(code, "failed")
			f.run(t, time.Minute)
			f.want(t, "1@a", 0)
			if f.claims > 40 {
				t.Errorf("%s: got %d transactions in a minute, want at most 40", code, f.claims)
			}
			clear(f.errors)
			f.run(t, time.Second)
			f.want(t, "1@a 2@b 3@a 4", 0)
		})
	}
}

func TestRelay_JobsWaitInOrderForTheirQueue(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fake) {
		f.add("/jobs/mail", "1", "2", "3")
		f.errors["1"] = protocol.Errorf(protocol.CodeNotFound, "not defined") // as if it were defined just afterward
		f.run(t, time.Minute)
		f.want(t, "", 0)
		clear(f.errors)
		f.run(t, time.Second)
		f.want(t, "1 2 3", 0)
	})
}

func TestRelay_RevokedCredentialsRefuseNoRow(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fake) {
		f.add("/topic/t", "1")
		f.revoked = protocol.Errorf(protocol.CodeForbidden, "revoked")
		f.errors["1"] = f.revoked
		f.run(t, time.Second)
		f.want(t, "", 0)
	})
}

func TestRelay_TakesNoLockWhileDisconnected(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fake) {
		f.add("/topic/t", "1")
		f.isCutOff = true
		f.run(t, time.Minute)
		if f.claims > 0 {
			t.Errorf("got %d transactions, want none", f.claims)
		}
	})
}

func TestRelay_HungDestinationsDoNotBlockHealthyOnes(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fake) {
		f.latency["hung"] = time.Hour
		for i := range 3 * maxClaims {
			f.add(fmt.Sprint("/topic/hung", i), "hung")
		}
		var running sync.WaitGroup
		running.Go(func() { f.run(t, 2*time.Minute) })
		<-time.After(61500 * time.Millisecond)
		f.add("/topic/healthy", "1")
		<-time.After(time.Second)
		f.change(func() { f.want(t, "1", 0) })
		running.Wait()
	})
}

func TestRelay_ShutdownRecordsRunningPublish(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fake) {
		f.add("/topic/slow", "1@a", "2@a")
		f.add("/topic/hung", "hung")
		f.latency["1@a"], f.latency["hung"] = time.Second, time.Hour
		start := time.Now()
		f.run(t, time.Millisecond)
		stored, left := "1@a 2@a", 0
		if f.lacksChains { // the second row was not sent yet
			stored, left = "1@a", 1
		}
		f.want(t, stored, 0)
		if got := time.Since(start); got != time.Millisecond+stopGrace || len(f.rows["/topic/slow"]) != left {
			t.Errorf("got the rows %v after %v, want hung and %d more after %v", f.rows, got, left, stopGrace)
		}
	})
}

func TestMessage_CountsDelayAndTTLFromInsert(t *testing.T) {
	r := row{createdAt: time.Unix(1000, 0), headers: map[string]string{protocol.HeaderDelayMs: "2000", protocol.HeaderTTL: "3000", "a": "b"}}
	m, err := r.message("/queue/e/r")
	if err != nil || m.DeliverAt.Unix() != 1002 || m.ExpiresAt.Unix() != 1005 || len(m.Headers) != 1 {
		t.Errorf("got %+v and %v, want a message that is due at 1002, expires at 1005 and has one header", m, err)
	}
}

func TestMessage_KeepsEncodedOnceKey(t *testing.T) {
	const name, want = "Waybill-Once-Key", "sha256:00"
	r := row{headers: map[string]string{name: want}}
	if m, err := r.message("/queue/e/r"); err != nil || m.Headers[name] != want {
		t.Errorf("got %v and %v, want the key %s", m.Headers, err, want)
	}
}

func TestMessage_RefusesInvalidRow(t *testing.T) {
	for header, want := range map[string]protocol.Code{
		"waybill-group=g": protocol.CodeReservedHeader, "Nats-Msg-Id=1": protocol.CodeReservedHeader, "Waybill-Function=f": protocol.CodeReservedHeader,
		"Waybill-Delay-Ms=soon": protocol.CodeInvalidArgs, "Waybill-Unique-Key=": protocol.CodeInvalidArgs,
		"Waybill-Unique-Key=" + strings.Repeat("k", 257): protocol.CodeLimitExceeded,
	} {
		name, value, _ := strings.Cut(header, "=")
		r := row{headers: map[string]string{name: value}}
		if _, err := r.message("/queue/e/r"); protocol.CodeOf(err) != want {
			t.Errorf("%.30s: got %v, want %s", header, err, want)
		}
	}
}

func TestParseURL_ResolvesAndHidesSecrets(t *testing.T) {
	t.Setenv("WAYBILL_RELAY_SECRET_A", "S3cret @/+")
	config, err := parseURL("postgres://u:{env:WAYBILL_RELAY_SECRET_A}@h/db", secretref.ForRelay(""))
	if err != nil || config.ConnConfig.Password != "S3cret @/+" {
		t.Errorf("got %v, or another password than that of the variable", err)
	}
	for _, address := range []string{
		"host=h password=S3cret", "postgres://u:S3cret@h:port/db", "postgres://u:1/S3cret@h/db", "postgres://u:S3cret%zz@h/db",
		"postgres://u:{env:WAYBILL_RELAY_SECRET_A}@h/db?sslmode=maybe", "postgres://h/db?password=S3cret&connect_timeout=x", "postgres://u:{env:HOME}@h/db",
	} {
		if _, err := parseURL(address, secretref.ForRelay("")); protocol.CodeOf(err) != protocol.CodeInvalidArgs || strings.Contains(err.Error(), "S3cret") {
			t.Errorf("%s: got %v, want INVALID_ARGS without the password", address, err)
		}
	}
}

func (f *fake) CloseEncodedExecution(ctx context.Context, execution string, request []byte) (client.ExecutionStatus, error) {
	return client.ExecutionStatus{}, f.SendEncodedStart(ctx, execution, request)
}

func (*fake) ExecutionStatus(context.Context, string) (client.ExecutionStatus, error) {
	return client.ExecutionStatus{}, nil
}
