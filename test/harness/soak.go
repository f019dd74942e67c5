package harness

import (
	"cmp"
	"iter"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
	"time"
)

// Soak returns the duration of soak tests from WAYBILL_SOAK, or 0 in an ordinary run.
func Soak(t testing.TB) time.Duration {
	t.Helper()
	text := os.Getenv("WAYBILL_SOAK")
	if text == "" {
		return 0
	}
	d, err := time.ParseDuration(text)
	if err != nil {
		t.Fatalf("WAYBILL_SOAK: %v", err)
	}
	return d
}

// Rounds yields round numbers, starting at 0. In an ordinary run, the parameter few is the number
// of rounds. In a soak run, the parameter many is the minimum, and rounds continue until the soak
// duration has passed. `go test -short` limits an ordinary run to one round.
func Rounds(t testing.TB, few, many int) iter.Seq[int] {
	t.Helper()
	soak, began := Soak(t), time.Now()
	if soak > 0 {
		few = many
	} else if testing.Short() {
		few = min(few, 1)
	}
	return func(yield func(int) bool) {
		for n := 0; n < few || time.Since(began) < soak; n++ {
			if !yield(n) {
				return
			}
		}
	}
}

// Kills returns the minimum number of broker kills in a soak run: WAYBILL_KILLS, or 20 if that is not set.
func Kills(t testing.TB) int {
	t.Helper()
	n, err := strconv.Atoi(cmp.Or(os.Getenv("WAYBILL_KILLS"), "20"))
	if err != nil {
		t.Fatalf("WAYBILL_KILLS: %v", err)
	}
	return n
}

// Random returns a source of random choices and logs its seed. The seed is WAYBILL_SEED, or random
// if that is not set.
func Random(t testing.TB) *rand.Rand {
	t.Helper()
	seed := rand.Uint64()
	if text := os.Getenv("WAYBILL_SEED"); text != "" {
		var err error
		if seed, err = strconv.ParseUint(text, 10, 64); err != nil {
			t.Fatalf("WAYBILL_SEED: %v", err)
		}
	}
	t.Logf("to repeat the random choices, set WAYBILL_SEED=%d", seed)
	return rand.New(rand.NewPCG(seed, 0))
}
