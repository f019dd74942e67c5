package schedules

import (
	"testing"
	"time"
)

func parseTime(t *testing.T, text string) time.Time {
	t.Helper()
	parsed, err := time.Parse(time.RFC3339, text)
	if err != nil {
		t.Fatal(err)
	}
	return parsed
}

func TestCalendar_FollowsZoneChanges(t *testing.T) {
	for name, c := range map[string]struct {
		cron, zone string
		times      []string // a start time and the ticks that follow it
	}{
		"skipped times become one tick": {"0,30 2,3 * * *", "Europe/Berlin", []string{
			"2027-03-28T00:00:00+01:00", "2027-03-28T03:00:00+02:00", "2027-03-28T03:30:00+02:00", "2027-03-29T02:00:00+02:00",
		}},
		"hourly has no tick for a skipped hour": {"30 * * * *", "Europe/Berlin", []string{
			"2027-03-28T01:00:00+01:00", "2027-03-28T01:30:00+01:00", "2027-03-28T03:30:00+02:00",
		}},
		"hourly ticks in both passes": {"30 0-23 * * *", "Europe/Berlin", []string{
			"2027-10-31T02:00:00+02:00", "2027-10-31T02:30:00+02:00", "2027-10-31T02:30:00+01:00", "2027-10-31T03:30:00+01:00",
		}},
		"start in the second pass": {"0,30 2,3 * * *", "Europe/Berlin", []string{"2027-10-31T02:10:00+01:00", "2027-10-31T03:00:00+01:00"}},
		"skipped midnight": {"@daily", "America/Sao_Paulo", []string{
			"2018-11-03T12:00:00-03:00", "2018-11-04T01:00:00-02:00", "2018-11-05T00:00:00-02:00",
		}},
		"change by half an hour": {"15 2 * * *", "Australia/Lord_Howe", []string{
			"2027-10-02T12:00:00+10:30", "2027-10-03T02:30:00+11:00", "2027-10-04T02:15:00+11:00",
		}},
		"end of a leap year": {"0 12 * * *", "America/New_York", []string{
			"2040-12-30T13:00:00-05:00", "2040-12-31T12:00:00-05:00", "2041-01-01T12:00:00-05:00",
		}},
		"leap day": {"0 0 29 2 *", "Europe/Berlin", []string{"2028-03-01T00:00:00Z", "2032-02-29T00:00:00+01:00"}},
	} {
		cal, err := parseCalendar(c.cron, c.zone)
		if err != nil {
			t.Fatal(err)
		}
		for i, want := range c.times[1:] {
			if got := cal.next(parseTime(t, c.times[i])); !got.Equal(parseTime(t, want)) {
				t.Errorf("%s: after %s got %v, want %s", name, c.times[i], got.In(cal.zone), want)
			}
		}
	}
}

func TestCheckSteps_RefusesStepLargerThanField(t *testing.T) {
	for expression, valid := range map[string]bool{
		"@daily": true, "*/60 */60 */24 */31 */12 */7": true, "*/45 * * * *": true,
		"*/90 * * * *": false, "*/61 * * * * *": false, "0 */25 * * *": false, "0 0 0 1,2-9/32 * *": false, "0 0 1 */13 *": false, "0 0 * * mon/8": false,
	} {
		if err := checkSteps(expression); (err == nil) != valid {
			t.Errorf("%s: got %v, want valid: %t", expression, err, valid)
		}
	}
}
