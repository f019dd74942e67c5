package typed_test

import (
	"encoding/json"
	"math"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// checkVectors tests parse with the vectors of one kind, whose accepted entries have their value in the given field.
func checkVectors[T comparable](t *testing.T, kind, field string, parse func(string) (T, error)) {
	t.Helper()
	data, err := os.ReadFile("testdata/vectors.json")
	if err != nil {
		t.Fatal(err)
	}
	kinds := decode[map[string]json.RawMessage](t, data)
	vectors := decode[map[string][]map[string]json.RawMessage](t, kinds[kind])
	for _, v := range vectors["accepted"] {
		text, want := decode[string](t, v["text"]), decode[T](t, v[field])
		if got, err := parse(text); got != want || err != nil {
			t.Errorf("%s %q: got %v, %v, want %v", kind, text, got, err, want)
		}
	}
	for _, v := range vectors["refused"] {
		text, cause := decode[string](t, v["text"]), decode[string](t, v["cause"])
		if got, err := parse(text); err == nil || !strings.Contains(err.Error(), cause) {
			t.Errorf("%s %q: got %v, %v, want an error with %q", kind, text, got, err, cause)
		}
	}
}

func decode[T any](t *testing.T, data []byte) (value T) {
	t.Helper()
	if err := json.Unmarshal(data, &value); err != nil {
		t.Fatalf("%s: %v", data, err)
	}
	return value
}

func TestParse_SharedVectors(t *testing.T) {
	t.Parallel()
	checkVectors(t, "duration", "ms", typed.ParseWholeMilliseconds)
	checkVectors(t, "size", "bytes", typed.ParseSize)
	checkVectors(t, "integer", "value", typed.ParseInt)
	checkVectors(t, "boolean", "value", typed.ParseBool)
	checkVectors(t, "choice", "value", func(text string) (string, error) { return typed.ParseChoice(text, "concurrent", "fifo") })
	checkVectors(t, "time", "unix_ms", func(text string) (int64, error) {
		at, err := typed.ParseTime(text)
		return at.UnixMilli(), err
	})
	checkVectors(t, "rate", "wire", func(text string) (limit protocol.RateLimit, err error) {
		if err := limit.UnmarshalText([]byte(text)); err != nil {
			return "", err
		}
		return limit, limit.Validate()
	})
}

func TestParse_AcceptsEveryPrintedForm(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	for i := range 2000 {
		n := random.Int64() >> (1 + i%63)
		for _, unit := range []time.Duration{1, time.Millisecond, time.Minute, time.Hour, 24 * time.Hour} {
			d := time.Duration(n).Truncate(unit)
			for _, text := range []string{typed.FormatDuration(d), d.String()} {
				if got, err := typed.ParseDuration(text); got != d {
					t.Fatalf("duration %q: got %v, %v, want %v", text, got, err, d)
				}
			}
		}
		if got, err := typed.ParseInt(typed.FormatInt(-n)); got != -n {
			t.Fatalf("number %q: got %v, %v, want %v", typed.FormatInt(-n), got, err, -n)
		}
		if got, err := typed.ParseSize(typed.FormatSize(n)); err != nil || math.Abs(float64(got-n)) > 0.05*float64(n) {
			t.Fatalf("size %q: got %v, %v, want %v within the rounding", typed.FormatSize(n), got, err, n)
		}
		at := time.Unix(n%4e9, 0).In(time.FixedZone("", (i%97-48)*15*60))
		for _, layout := range []string{typed.TimeLayout, typed.MilliTimeLayout, time.RFC3339Nano} {
			if got, err := typed.ParseTime(at.Format(layout)); !got.Equal(at) {
				t.Fatalf("time %q: got %v, %v, want %v", at.Format(layout), got, err, at)
			}
		}
	}
}

func TestParseNamedInt_TakesTheUnitFromTheName(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, text string
		want       int64 // 0 if the text is refused
	}{
		{"timeout_ms", "1,500", 1500},
		{"timeout_ms", "1.5s", 1500},
		{"Waybill-Delay-Ms", "1m", 60_000},
		{"max_bytes", "1KiB", 1024},
		{"timeout_ms", "1.5", 0},
		{"timeout_ms", "1500us", 0},
		{"timeout_ms", "1KiB", 0},
		{"items", "1s", 0},
	} {
		if got, err := typed.ParseNamedInt(c.name, c.text); got != c.want || (err != nil) != (c.want == 0) {
			t.Errorf("%s %q: got %d, %v, want %d", c.name, c.text, got, err, c.want)
		}
	}
}

func TestParsePerSecond_Forms(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]float64{
		"0.5": 0.5, "010": 10, "1,000": 1000, "10/s": 10, "0.5/s": 0.5, "1e+06/s": 1e6, "30/min": 0.5, "1/100ms": 10,
		"0,5": 0, "NaN": 0, "inf": 0, "-1": 0, "10/0s": 0, "10/60": 0, "fast": 0,
	} {
		if got, err := typed.ParsePerSecond(text); got != want || (err != nil) != (want == 0) {
			t.Errorf("%q: got %v, %v, want %v", text, got, err, want)
		}
	}
}

func TestParseZone_IgnoresCase(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"": "UTC", "utc": "UTC", "Utc": "UTC", "etc/utc": "Etc/UTC", "cet": "CET", "us/pacific": "US/Pacific", "EST5EDT": "EST5EDT",
		"america/new_york": "America/New_York", "EUROPE/BERLIN\r": "Europe/Berlin", "America/Port-au-Prince": "America/Port-au-Prince",
		"local": "", "Local": "", "localtime": "", "PST": "", "+02:00": "", "Berlin": "",
	} {
		if zone, err := typed.ParseZone(text); (err != nil) != (want == "") || err == nil && zone.String() != want {
			t.Errorf("%q: got %v, %v, want %q", text, zone, err, want)
		}
	}
}

func TestCheckLine_NamesTheCharacter(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{"/data\r": "carriage return", "/data\n": "line feed", "\uFEFF/data": "byte-order mark", "a\tb": "U+0009"} {
		if err := typed.CheckLine(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want an error with %q", text, err, want)
		}
	}
	if err := typed.CheckLine("/my data/größe"); err != nil {
		t.Errorf("got %v, want no error", err)
	}
}
