package schedules

import (
	"encoding/json"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestAdd_RefusesInvalidDefinitions(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		for code, changes := range map[protocol.Code][]string{
			protocol.CodeInvalidName: {
				`"name": "a.b"`, `"name": ""`, `"queue": "a b/c"`, `"queue": "jobs", "function": "a b"`,
				`"queue": "", "start": "a b"`, `"queue": "", "start": "r", "final": {"route": "a b"}`, `"queue": "", "start": "r", "name": "` + strings.Repeat("x", 48) + `"`,
			},
			protocol.CodeInvalidArgs: {
				`"cron": ""`, `"cron": "* * * *"`, `"cron": "TZ=UTC"`, `"cron": "@every 5s"`, `"cron": "0 0 30 2 *"`, `"cron": ", * * * * *"`,
				`"cron": "0 0 * * 8"`, `"cron": "0 0 * * L"`, `"cron": "0 0 L-2 * *"`, `"cron": "0 0 * * 1-7/0"`, `"queue": "", "topic": "t", "skip_if_pending": true`,
				`"time_zone": "Local"`, `"time_zone": "Mars/Olympus"`, `"start": "r"`, `"final": {"route": "r"}`, `"deadline_ms": 1`,
				`"queue": "", "start": "r", "resumable_ms": 999`, `"queue": "", "start": "r", "retention_ms": 999`, `"queue": "", "start": "r", "deadline_ms": -1`,
				`"queue": ""`, `"topic": "t"`, `"queue": "jobs"`, `"queue": "t::@group"`, `"function": "f"`, `"headers": {"Waybill-Priority": "high"}`,
			},
			protocol.CodeReservedHeader: {`"headers": {"nats-msg-id": "x"}`, `"headers": {"X-Schedule-Tick": "x"}`, `"headers": {"Waybill-User": "x"}`},
			protocol.CodeLimitExceeded:  {`"headers": {"a": "` + strings.Repeat("x", wire.MaxScheduleBytes) + `"}`},
		} {
			for _, change := range changes {
				q := wire.ScheduleAddRequest{Name: "s", Cron: "@daily", Queue: "run/route"}
				if err := json.Unmarshal([]byte("{"+change+"}"), &q); err != nil {
					t.Fatal(err)
				}
				if _, err := f.store.add(t.Context(), q); protocol.CodeOf(err) != code {
					t.Errorf("%.60s: got %v, want %s", change, err, code)
				}
			}
		}
	})
}

func TestAdd_ErrorNamesFlag(t *testing.T) {
	for spec, flag := range map[string]string{
		`{}`: "--queue", `{"queue": "a b/c"}`: "--queue", `{"topic": "a b"}`: "--topic", `{"queue": "jobs"}`: "--function", `{"start": "a b"}`: "--start",
		`{"queue": "jobs", "function": "f", "namespace": "a b"}`: "--namespace", `{"start": "r", "final": {"route": "a b"}}`: "--final",
		`{"start": "r", "on_end": {"queue": "q", "function": "a b"}}`: "--on-end",
		`{"topic": "t", "time_zone": "Mars"}`:                         "--time-zone", `{"topic": "t", "headers": {"Status": "1"}}`: "--header",
	} {
		s := wire.ScheduleSpec{Name: "s", Cron: "@daily"}
		json.Unmarshal([]byte(spec), &s)
		if err := normalize(&s); err == nil || !strings.Contains(err.Error(), "("+flag+")") {
			t.Errorf("%s: got %v, want an error that names %s", spec, err, flag)
		}
	}
}

func TestAdd_AcceptsStandardCron(t *testing.T) {
	for _, spec := range []wire.ScheduleSpec{{Cron: "0 0 * * 7"}, {Cron: "0 0 L * *"}, {Cron: "0 0 */2 * 1"}, {Cron: "@daily", SkipIfPending: true}} {
		inBubble(t, func(t *testing.T, f *fixture) {
			spec.Name, spec.Start = "s", "first"
			reply, err := f.store.add(t.Context(), wire.ScheduleAddRequest{ScheduleSpec: spec})
			if err != nil || !reply.Changed {
				t.Errorf("%+v: got %+v and %v, want a new schedule", spec, reply, err)
			}
		})
	}
}

func TestAdd_IsIdempotent(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		add := func(cron, queue string) (wire.ScheduleAddReply, error) {
			return f.store.add(t.Context(), wire.ScheduleAddRequest{Name: "s", Cron: cron, Queue: queue})
		}
		if r, err := add("0 3 * * *", "run/route"); err != nil || !r.Changed || time.Until(r.Schedule.NextRun) != 3*time.Hour {
			t.Errorf("got %+v and %v, want a new schedule that runs at 03:00", r, err)
		}
		if r, err := add(" 0  3 * * *", "/queue/run/route"); err != nil || r.Changed {
			t.Errorf("got %+v and %v, want no change", r, err)
		}
		if _, err := add("0 3 * * *", "run/other"); protocol.CodeOf(err) != protocol.CodeConflict {
			t.Errorf("got %v, want CONFLICT", err)
		}
	})
}

func TestStore_LimitsAndPagesSchedules(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		add := func(i int) error {
			spec := wire.ScheduleSpec{Name: strconv.Itoa(i), Cron: "@daily", Topic: "t", Payload: make([]byte, 1000)}
			_, err := f.store.add(t.Context(), wire.ScheduleAddRequest{ScheduleSpec: spec})
			return err
		}
		for i := range wire.MaxSchedules {
			if err := add(i); err != nil {
				t.Fatal(err)
			}
		}
		if over, again := add(wire.MaxSchedules), add(0); protocol.CodeOf(over) != protocol.CodeLimitExceeded || again != nil {
			t.Errorf("got %v for a new schedule and %v for an existing one, want LIMIT_EXCEEDED and nil", over, again)
		}
		listed, pages := 0, 0
		for q, more := (wire.SchedulesRequest{}), true; more; pages++ {
			page, err := f.store.list(t.Context(), q)
			if err != nil {
				t.Fatal(err)
			}
			listed += len(page.Schedules)
			q.After, more = page.Schedules[len(page.Schedules)-1].Name, page.More
		}
		if listed != wire.MaxSchedules || pages < 2 {
			t.Errorf("got %d schedules in %d pages, want all in several", listed, pages)
		}
	})
}

// The routers charge a message to the quota of the publisher that its reply subject names.
func TestEncode_PublishesAsAuthenticatedUser(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		for user, want := range map[string]string{"alice": "alice", "": "schedule/s"} {
			q := wire.ScheduleAddRequest{Name: "s", Cron: "@daily", Topic: "t" + user, Replace: true, Actor: "bob"}
			f.store.add(mesh.WithUser(t.Context(), user), q)
			r, _ := load(t.Context(), f.bucket, "s")
			msg, err := encode("_INBOX.test", clientwire.ShardInfo{Shards: 1}, Tick{Spec: &r.ScheduleSpec, User: r.User})
			if err != nil || clientwire.PublisherOf(msg.Reply) != want {
				t.Errorf("got %+v and %v, want the publisher %s", msg, err, want)
			}
		}
	})
}
