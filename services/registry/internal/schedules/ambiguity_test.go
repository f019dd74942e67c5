package schedules

import (
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
)

func TestNormalize_RefusesAmbiguousExpressionWithItsLikelyMeaning(t *testing.T) {
	for expression, want := range map[string]string{
		"0 9, 17 * * *": `mean "0 9,17 * * *"`, "0 9 * * mon ,fri": `mean "0 9 * * mon,fri"`,
		"0 12 * * ? *": `mean "0 12 * * ?"`, "0 12 ? * mon *": `mean "0 12 ? * mon"`, "0 0 12 * * ? *": `mean "0 0 12 * * ?"`,
		"0 0 12 ? * 2-6": "name the weekdays", "0 ? * * *": "only to the day",
		"0 12 * * ?": "", "0 0 12 * * ?": "", "0 0 12 ? * mon-fri": "", "0 0 ? * */2": "", "0 9,17 * * 1-5": "",
	} {
		err := normalize(&wire.ScheduleSpec{Name: "s", Cron: expression, Topic: "t"})
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", expression, err, want)
		}
	}
}

func TestParseCalendar_KeepsTheTicksOfStoredAmbiguousExpression(t *testing.T) {
	midnight := time.Date(2030, 3, 4, 0, 0, 0, 0, time.UTC)
	for expression, want := range map[string]time.Duration{"0 9, 17 * * *": 17*time.Hour + 9*time.Minute, "0 12 * * ? *": 12 * time.Minute} {
		c, err := parseCalendar(expression, "UTC")
		if err != nil {
			t.Fatal(err)
		}
		if got := c.next(midnight).Sub(midnight); got != want {
			t.Errorf("%s: got the first tick after %v, want %v", expression, got, want)
		}
	}
}

func TestNormalize_StoresCanonicalForms(t *testing.T) {
	s := wire.ScheduleSpec{Name: "s", Cron: "@Daily", TimeZone: "utc", Topic: "t", Headers: map[string]string{"Waybill-Ttl-Ms": "5m"}}
	if err := normalize(&s); err != nil || s.Cron != "@daily" || s.TimeZone != "UTC" || s.Headers["Waybill-Ttl-Ms"] != "300000" {
		t.Errorf("got %+v, %v, want @daily, UTC and 300000", s, err)
	}
}
