package schedules

import (
	"testing"
	"time"

	"github.com/robfig/cron/v3"
)

func TestExpression_FollowsStandardCron(t *testing.T) {
	for text, want := range map[string]struct {
		ticks      int    // in 2027
		first      string // month and day
		isExtended bool
	}{
		"47 6 * * 7": {52, "01-03", true}, "0 0 * * 5-7": {157, "01-01", true}, "0 0 * * SAT-SUN": {104, "01-02", true},
		"0 0 * * 0-7": {365, "01-01", true}, "0 0 * * 1-7/3": {156, "01-03", true}, "0 0 * * 2-7/2": {156, "01-02", true}, "0 0 0 * * mon,7": {104, "01-03", true},
		"0 0 L * *": {12, "01-31", true}, "0 0 l feb *": {1, "02-28", true}, "0 0 15,L * *": {24, "01-15", true}, "0 0 L * fri": {63, "01-01", true},
		"0 0 */2 * 1": {27, "01-11", true}, "0 0 1 * */2": {5, "04-01", true}, "0 0 1-31/2 * 1": {211, "01-01", false},
		"0 0 */2 * *": {186, "01-01", false}, "0 0 ? * sun-sun": {52, "01-03", false}, "0 0 1,* * 0-6": {365, "01-01", false}, "@weekly": {52, "01-03", false},
	} {
		e, err := parseExpression(text, true)
		if err != nil {
			t.Fatalf("%s: %v", text, err)
		}
		first, ticks := e.next(parseTime(t, "2026-12-31T23:59:59Z")), 0
		for at := first; at.Year() == 2027; at = e.next(at) {
			ticks++
		}
		if ticks != want.ticks || first.Format("01-02") != want.first || e.isExtended != want.isExtended {
			t.Errorf("%s: got %d ticks from %v, extended: %t; want %+v", text, ticks, first, e.isExtended, want)
		}
	}
}

func TestExpression_FindsRareDate(t *testing.T) {
	e, err := parseExpression("0 0 29 2 */7", true) // a leap day that is a Sunday
	if err != nil {
		t.Fatal(err)
	}
	if got := e.next(parseTime(t, "2088-03-01T00:00:00Z")); !got.Equal(parseTime(t, "2128-02-29T00:00:00Z")) {
		t.Errorf("got %v, want 2128-02-29", got)
	}
}

// Version 0.2.0 used the library alone.
func TestExpression_KeepsMeaningOfStoredSchedules(t *testing.T) {
	fields := []string{"*", "?", "*/1", "*/2", "1", "1-5", "1/2", "2,*", "*/3,2", "1-6/2"}
	for _, day := range fields {
		for _, weekday := range fields {
			text := "30 4,16 " + day + " 1,3 " + weekday
			library, _ := cron.ParseStandard(text)
			stored, _ := parseExpression(text, false)
			added, _ := parseExpression(text, true)
			for at := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC); at.Year() == 2027; at = library.Next(at) {
				if want := library.Next(at); !stored.next(at).Equal(want) || !added.isExtended && !added.next(at).Equal(want) {
					t.Fatalf("%s after %v: got %v if stored and %v if added, want %v", text, at, stored.next(at), added.next(at), want)
				}
			}
		}
	}
}
