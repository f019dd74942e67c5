package harness

import "os"

// WithoutRace has the programs built without the race detector also when the
// tests have it: for tests of how much memory and time they take. It is called
// before Main.
func WithoutRace() { racePrograms = false }

// racePrograms reports whether the programs under test are built with the race detector.
// They follow the test binary unless WAYBILL_RACE_PROGRAMS is "off".
var racePrograms = raceEnabled && os.Getenv("WAYBILL_RACE_PROGRAMS") != "off"
