package cmdline_test

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/alecthomas/kong"

	"github.com/waybill-mq/waybill/internal/cmdline"
)

type role string

type flags struct {
	Retries  *int
	Priority uint8
	Delay    time.Duration
	At       time.Time
	Bytes    *int64   `type:"size"`
	Failed   *int     `type:"percent"`
	Rate     *float64 `type:"per-second"`
	Type     *string  `enum:"concurrent,fifo"`
	Serial   *bool    `negatable:""`
	Role     role
	Data     string `type:"path"`
	Keys     string `placeholder:"DIR"`
	Output   string `placeholder:"FILE"`
	URL      string `env:"WAYBILL_TEST_URL"`
	Payload  string
}

func parse(args ...string) (f flags, err error) {
	_, err = kong.Must(&f, cmdline.TypedValues(), cmdline.Words[role]()).Parse(args)
	return f, err
}

func TestTypedValues_ParsesEveryKind(t *testing.T) {
	got, err := parse("--retries", "010", "--priority=08", "--delay=7d", "--at=2030-03-04 12:00:00Z", "--bytes=256MiB", "--failed=10%",
		"--rate=30/min", "--type=FIFO", "--serial=off", "--role=Admin", "--data=-", "--payload=A\r\n")
	want := flags{
		Retries: new(10), Priority: 8, Delay: 7 * 24 * time.Hour, At: time.Date(2030, 3, 4, 12, 0, 0, 0, time.UTC), Bytes: new(int64(256 << 20)),
		Failed: new(10), Rate: new(0.5), Type: new("fifo"), Serial: new(false), Role: "admin", Data: "-", Payload: "A\r\n",
	}
	if got.At = got.At.UTC(); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v, want %+v", got, err, want)
	}
}

func TestTypedValues_NegatesFlags(t *testing.T) {
	for arg, want := range map[string]bool{"--serial": true, "--no-serial": false, "--serial=yes": true, "--serial=false": false} {
		if got, err := parse(arg); err != nil || got.Serial == nil || *got.Serial != want {
			t.Errorf("%s: got %+v, %v, want %v", arg, got, err, want)
		}
	}
}

func TestTypedValues_RefusesWithTheCause(t *testing.T) {
	for arg, want := range map[string]string{
		"--retries=0x10": "decimal", "--priority=256": "too large", "--priority=-1": "negative", "--delay=30": "unit", "--at=1898856000": "seconds",
		"--bytes=256MB": "ambiguous", "--type=lifo": "concurrent, fifo", "--data=/data\r": "carriage return", "--keys=keys\r": "carriage return",
		"--output=out\r": "carriage return",
	} {
		if _, err := parse(arg); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want an error with %q", arg, err, want)
		}
	}
}

func TestTypedValues_RefusesControlCharacterInEnvironmentWithoutQuotingIt(t *testing.T) {
	t.Setenv("WAYBILL_TEST_URL", "password=s3cret\r")
	const want = "WAYBILL_TEST_URL: it contains a carriage return"
	if _, err := parse(); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "s3cret") {
		t.Errorf("got %v, want %q without the value", err, want)
	}
}
