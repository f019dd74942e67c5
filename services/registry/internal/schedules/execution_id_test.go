package schedules

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
)

func TestRunner_StartsTickWhoseIDAnotherApplicationHasTaken(t *testing.T) {
	const plain, salted = `shop-admin-s-20000101T0\d0000Z/last`, `shop-admin-s-[0-9a-f]{16}/last`
	for name, c := range map[string]struct {
		owner string
		level format.Level
		want  []string
	}{
		"another application":   {"shop", format.Newest, []string{plain, salted, salted}},
		"its own application":   {"shop-admin", format.Newest, []string{plain, plain}},
		"an upgrade is pending": {"shop", format.Oldest, []string{plain, plain}},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, f *fixture) {
				f.gate.Set(c.level)
				f.router.taken = map[string]string{"shop-admin-s-20000101T020000Z": c.owner}
				spec := wire.ScheduleSpec{Name: "s", Cron: "@hourly", Start: "shop-admin.first", RunSettings: endsWithLast, SkipIfPending: true}
				if _, err := f.store.add(t.Context(), wire.ScheduleAddRequest{ScheduleSpec: spec}); err != nil {
					t.Fatal(err)
				}
				f.setFinished(true)
				f.startRunner()
				f.startRunner()
				advance(3 * time.Hour)
				f.setFinished(false) // the next tick must find the last execution under its real id
				advance(time.Hour)
				if got, want := strings.Join(f.router.started, " "), strings.Join(c.want, " "); !regexp.MustCompile("^" + want + "$").MatchString(got) {
					t.Errorf("got the executions %s, want %s", got, want)
				}
				if s, isDropped := f.schedule(), len(c.want) < 3; (s.LastError != "") != isDropped {
					t.Errorf("got %+v, want an error only for a dropped tick", s)
				}
			})
		})
	}
}
