// Package testseed makes the random choices of Waybill's own tests repeatable. Tests use a fixed seed
// unless the environment variable WAYBILL_SEED holds another number.
//
// The package is not part of the SDK. It is in this module because the tests of every module import it.
package testseed

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"testing"
)

const defaultSeed = 1

// Seed returns WAYBILL_SEED, or 1 if that is not set. It logs the seed, so that a failed test shows it.
func Seed(t testing.TB) uint64 {
	t.Helper()
	seed, err := readSeed()
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("to repeat the random choices, set WAYBILL_SEED=%d", seed)
	return seed
}

// Random returns a generator that starts from Seed. It is safe for concurrent use, but scheduling then
// determines which goroutine receives which value.
func Random(t testing.TB) *rand.Rand {
	t.Helper()
	return rand.New(&lockedSource{source: rand.NewPCG(Seed(t), 0)}) //nolint:gosec // the values must be repeatable
}

// ConfigureRapid seeds pgregory.net/rapid and disables its fail files. Call it first in the TestMain of a
// package that uses rapid. The flag -rapid.seed, which rapid prints on failure, overrides the seed.
// ConfigureRapid panics if WAYBILL_SEED is invalid or the package does not import rapid.
func ConfigureRapid() {
	seed, err := readSeed()
	if err != nil {
		panic(err)
	}
	for name, value := range map[string]string{
		"rapid.seed":       strconv.FormatUint(max(seed, 1), 10), // rapid replaces 0 with a random seed
		"rapid.nofailfile": "true",
	} {
		if err := flag.Set(name, value); err != nil {
			panic(err)
		}
	}
}

func readSeed() (uint64, error) {
	text := os.Getenv("WAYBILL_SEED")
	if text == "" {
		return defaultSeed, nil
	}
	seed, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return 0, fmt.Errorf("invalid WAYBILL_SEED %q: use an unsigned 64-bit integer", text)
	}
	return seed, nil
}

type lockedSource struct {
	mu     sync.Mutex
	source rand.Source
}

func (s *lockedSource) Uint64() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.source.Uint64()
}
