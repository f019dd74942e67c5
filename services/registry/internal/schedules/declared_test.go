package schedules

import (
	"context"
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func shopJob(name, cron, payload string) clientwire.DeclaredSchedule {
	return clientwire.DeclaredSchedule{Name: name, Cron: cron, Queue: "shop.clean", Function: "shop.clean", Payload: []byte(payload)}
}

func (f *fixture) declared() Declared { return Declared{Bucket: f.bucket, Gate: f.gate} }

// declare applies the schedules of the live workers of the application shop, and returns the number that are in effect.
func (f *fixture) declare(all ...clientwire.DeclaredSchedule) int {
	f.t.Helper()
	wanted := map[string]Declaration{}
	for _, d := range all {
		spec, err := Parse("shop", d)
		if err != nil {
			f.t.Fatal(err)
		}
		wanted[spec.Name] = Declaration{Spec: spec, Worker: "worker-1"}
	}
	applied, err := f.declared().Apply(f.t.Context(), "shop", func(context.Context, map[string]map[string]int64) (map[string]Declaration, error) {
		return wanted, nil
	})
	if err != nil {
		f.t.Fatal(err)
	}
	return len(applied)
}

func (f *fixture) wantCounts(listed, stored int) {
	f.t.Helper()
	page, err := f.store.list(f.t.Context(), wire.SchedulesRequest{})
	keys, _ := f.bucket.Keys(f.t.Context(), allKeys)
	if err != nil || len(page.Schedules) != listed || len(keys) != stored {
		f.t.Errorf("got %d listed and %d stored schedules (%v), want %d and %d", len(page.Schedules), len(keys), err, listed, stored)
	}
}

func TestDeclared_ChangeOfExpressionKeepsDueTickAndAddsNoPastOne(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		f.startRunner()
		f.startRunner()
		f.declare(shopJob("clean", "0 2 * * *", "1"))
		advance(time.Hour + 30*time.Minute)
		f.declare(shopJob("clean", "0 1,3 * * *", "2")) // 01:00 has passed
		f.refuse(protocol.Errorf(protocol.CodeUnavailable, "outage"))
		advance(time.Hour + 40*time.Minute)
		f.declare(shopJob("clean", "5 3,4 * * *", "3")) // 03:00 is pending, and 03:05 has passed
		f.declare(shopJob("clean", "5 3,5 * * *", "4"))
		f.refuse(nil)
		advance(2 * time.Hour)
		f.wantTicks("03:00:00", "05:05:00")
		if s := f.schedule(); s.Name != "shop.clean" || s.Application != "shop" || s.Actor != "worker-1" || s.LastError != "" {
			t.Errorf("got %+v, want shop.clean of worker-1 without an error", s)
		}
	})
}

func TestDeclared_ChangeDuringPublishRepeatsNoTick(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		f.router.intercept = func(_ context.Context, store func() error) error {
			defer f.declare(shopJob("clean", "*/10 * * * * *", "2"))
			return store()
		}
		f.startRunner()
		f.startRunner()
		f.declare(shopJob("clean", "*/20 * * * * *", "1"))
		advance(40 * time.Second)
		f.wantTicks("00:00:20", "00:00:30", "00:00:40")
		if want := []string{"1", "2", "2"}; !slices.Equal(f.router.payloads, want) || f.router.requests != 3 {
			t.Errorf("got the payloads %q from %d requests, want %q from 3", f.router.payloads, f.router.requests, want)
		}
	})
}

func TestDeclared_EndedScheduleKeepsPositionForAnHour(t *testing.T) {
	inBubble(t, func(_ *testing.T, f *fixture) {
		f.startRunner()
		hourly := shopJob("clean", "@hourly", "{}")
		f.declare(hourly)
		advance(110 * time.Minute)
		f.declare() // the only worker with the schedule has crashed, and an older one is live
		advance(20 * time.Minute)
		f.wantTicks("01:00:00")
		f.wantCounts(0, 1)
		f.declare(hourly)
		advance(time.Minute)
		f.wantTicks("01:00:00", "02:00:00")

		f.declare()
		advance(endedRetention + maxSleep)
		f.wantCounts(0, 0)
		f.declare(hourly)
		advance(time.Hour)
		f.wantTicks("01:00:00", "02:00:00", "04:00:00")
	})
}

func TestDeclared_ContinuesWithoutWorkersUntilRemoved(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		f.startRunner()
		f.declare(shopJob("clean", "@hourly", "{}"))
		f.declared().Apply(t.Context(), "shop", func(context.Context, map[string]map[string]int64) (map[string]Declaration, error) { return nil, nil })
		advance(2 * time.Hour)
		f.wantTicks("01:00:00", "02:00:00")
		f.store.CheckUndeclared = func(context.Context, string) error { return nil }
		if _, err := f.store.remove(t.Context(), wire.ScheduleRemoveRequest{Name: "shop.clean"}); err != nil {
			t.Error(err)
		}
		f.wantCounts(0, 0)
	})
}

func TestDeclared_LimitIncludesEndedSchedules(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		for _, version := range []string{"a", "b"} {
			var all []clientwire.DeclaredSchedule
			for i := range wire.MaxApplicationSchedules + 1 {
				all = append(all, shopJob(version+strconv.Itoa(i), "@daily", "{}"))
			}
			if got := f.declare(all...); got != wire.MaxApplicationSchedules {
				t.Errorf("got %d schedules of version %s in effect, want the limit", got, version)
			}
			f.wantCounts(wire.MaxApplicationSchedules, wire.MaxApplicationSchedules)
		}
	})
}

func TestParse_RefusesInvalidAndForeignDefinitions(t *testing.T) {
	const start = `"queue": "", "function": "", "start": "shop.fetch", `
	for change, want := range map[string]protocol.Code{
		`"name": "a.b"`: "", start + `"headers": {"Waybill-Once-Key": "k"}, "final": {"route": "shop.sum"}, "on_end": {"queue": "shop.end", "function": "f"}`: "",
		`"name": ""`: protocol.CodeInvalidName, `"name": "a..b"`: protocol.CodeInvalidName, `"name": "a.>"`: protocol.CodeInvalidName,
		`"queue": "billing.refund"`: protocol.CodeInvalidName, `"queue": "run/shop.fetch", "function": "", "name": "n"`: protocol.CodeInvalidArgs,
		start + `"start": "billing.fetch"`: protocol.CodeInvalidName, start + `"final": {"route": "billing.sum"}`: protocol.CodeInvalidName,
		start + `"on_end": {"queue": "billing.end", "function": "f"}`:                      protocol.CodeInvalidName,
		start + `"on_end": {"queue": "shop.end", "function": "f", "namespace": "billing"}`: protocol.CodeInvalidName,
		start + `"name": "` + strings.Repeat("x", 43) + `"`:                                protocol.CodeInvalidName,
		`"cron": "61 * * * *"`: protocol.CodeInvalidArgs, `"time_zone": "Mars/Olympus"`: protocol.CodeInvalidArgs, `"queue": ""`: protocol.CodeInvalidArgs,
		`"headers": {"Waybill-Namespace": "billing"}`: protocol.CodeReservedHeader,

		`"headers": {"Waybill-Labels": "a=1", "Waybill-On-End": "{\"queue\": \"shop.end\", \"function\": \"f\"}"}`: "",
		`"headers": {"Waybill-On-End": "{\"queue\": \"billing.end\", \"function\": \"f\"}"}`:                       protocol.CodeInvalidArgs,
		`"headers": {"Waybill-Labels": "a"}`: protocol.CodeInvalidArgs,
	} {
		d := shopJob("clean", "@daily", "{}")
		if err := json.Unmarshal([]byte("{"+change+"}"), &d); err != nil {
			t.Fatal(err)
		}
		if _, err := Parse("shop", d); protocol.CodeOf(err) != want || err != nil && strings.Contains(err.Error(), "--") {
			t.Errorf("%s: got %v, want the code %q and no CLI flag", change, err, want)
		}
	}
}
