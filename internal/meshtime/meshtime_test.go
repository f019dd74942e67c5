package meshtime

import (
	"bytes"
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
)

func TestAnchor_IgnoresSystemTimeBeyondPrecision(t *testing.T) {
	start := time.Now()
	later := start.Add(time.Minute)
	for offset, want := range map[time.Duration]time.Duration{Precision: 0, time.Hour: time.Hour, -time.Hour: -time.Hour} {
		a := &Anchor{Local: start, Mesh: start.Add(offset)}
		if got := a.At(later).Sub(later); got != want {
			t.Errorf("anchor at %v: got a difference of %v from the system time, want %v", offset, got, want)
		}
	}
}

func TestNewID_IncreasesAndFollowsClockBack(t *testing.T) {
	now := time.Now().Truncate(time.Millisecond)
	NewID(now.Add(time.Hour))
	last := NewID(now)
	if got := time.Unix(last.Time().UnixTime()); !got.Equal(now) || last.Version() != 7 || last.Variant() != uuid.RFC4122 {
		t.Errorf("got %v with the time %v, want version 7 and %v", last, got, now)
	}
	for range 2 << counterBits {
		id := NewID(now.Add(-time.Millisecond))
		if bytes.Compare(id[:], last[:]) <= 0 {
			t.Fatalf("got %v after %v, want a greater ID", id, last)
		}
		last = id
	}
}

func TestServices_DoNotReadSystemTimeOfDay(t *testing.T) {
	reading := regexp.MustCompile(`\btime\.Now\(\)(\.Add\(.*\))?\.(UTC|Unix)|\btime\.(Since|Until)\(time\.Unix|uuid\.NewV7\(`)
	exempt := regexp.MustCompile(`_test\.go$|test/|^internal/meshtime/`)
	root := os.DirFS("../..")
	for _, dir := range []string{"internal", "services"} {
		err := fs.WalkDir(root, dir, func(file string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(file, ".go") || exempt.MatchString(file) {
				return err
			}
			source, err := fs.ReadFile(root, file)
			if found := reading.Find(source); found != nil {
				t.Errorf("%s: got %s, want package meshtime, or a time.Time with its monotonic reading", file, found)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}
