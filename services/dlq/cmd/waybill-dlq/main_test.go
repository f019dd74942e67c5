package main

import (
	"os"
	"testing"

	"github.com/alecthomas/kong"
)

// Every service program gets --nats from daemon.Flags.
func TestFlags_NATSURLIsFallbackForAddress(t *testing.T) {
	expect := func(want string, args ...string) {
		t.Helper()
		var f flags
		_, err := kong.Must(&f).Parse(args)
		if got := f.ConnectOptions().URL; err != nil || got != want {
			t.Errorf("got %q, %v; want %q", got, err, want)
		}
	}
	t.Setenv("NATS_URL", "nats://fallback")
	t.Setenv("WAYBILL_NATS", "nats://variable")
	expect("nats://flag", "--nats", "nats://flag")
	expect("nats://variable")
	if err := os.Unsetenv("WAYBILL_NATS"); err != nil {
		t.Fatal(err)
	}
	expect("nats://fallback")
}
