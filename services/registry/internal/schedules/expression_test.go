package schedules

import (
	"testing"
)

func TestExpression_FollowsStandardCron(t *testing.T) {
	for text, want := range map[string]struct {
		ticks int    // in 2027
		first string // month and day
	}{
		"47 6 * * 7": {52, "01-03"}, "0 0 * * 5-7": {157, "01-01"}, "0 0 * * SAT-SUN": {104, "01-02"},
		"0 0 * * 0-7": {365, "01-01"}, "0 0 * * 1-7/3": {156, "01-03"}, "0 0 * * 2-7/2": {156, "01-02"}, "0 0 0 * * mon,7": {104, "01-03"},
		"0 0 L * *": {12, "01-31"}, "0 0 l feb *": {1, "02-28"}, "0 0 15,L * *": {24, "01-15"}, "0 0 L * fri": {63, "01-01"},
		"0 0 */2 * 1": {27, "01-11"}, "0 0 1 * */2": {5, "04-01"}, "0 0 1-31/2 * 1": {211, "01-01"},
		"0 0 */2 * *": {186, "01-01"}, "0 0 ? * sun-sun": {52, "01-03"}, "0 0 1,* * 0-6": {365, "01-01"}, "@weekly": {52, "01-03"},
	} {
		e, err := parseExpression(text)
		if err != nil {
			t.Fatalf("%s: %v", text, err)
		}
		first, ticks := e.next(parseTime(t, "2026-12-31T23:59:59Z")), 0
		for at := first; at.Year() == 2027; at = e.next(at) {
			ticks++
		}
		if ticks != want.ticks || first.Format("01-02") != want.first {
			t.Errorf("%s: got %d ticks from %v, want %+v", text, ticks, first, want)
		}
	}
}

func TestExpression_FindsRareDate(t *testing.T) {
	e, err := parseExpression("0 0 29 2 */7") // a leap day that is a Sunday
	if err != nil {
		t.Fatal(err)
	}
	if got := e.next(parseTime(t, "2088-03-01T00:00:00Z")); !got.Equal(parseTime(t, "2128-02-29T00:00:00Z")) {
		t.Errorf("got %v, want 2128-02-29", got)
	}
}
