package harness

import (
	"cmp"
	"iter"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/x/testseed"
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

// generators maps each test to a function that returns its generator.
var generators sync.Map

// Random returns the test's source of random choices, seeded by package testseed. All calls with the
// same t return the same generator, which is safe for concurrent use.
func Random(t testing.TB) *rand.Rand {
	t.Helper()
	get, _ := generators.LoadOrStore(t, sync.OnceValue(func() *rand.Rand { return testseed.Random(t) }))
	return get.(func() *rand.Rand)()
}
