package harness

import "os"

// WithoutRace disables the race detector in the programs under test, for tests that measure memory
// or time. Call it before Main.
func WithoutRace() { racePrograms = false }

// racePrograms reports whether the programs under test are built with the race detector.
// They follow the test binary unless WAYBILL_RACE_PROGRAMS is "off".
var racePrograms = raceEnabled && os.Getenv("WAYBILL_RACE_PROGRAMS") != "off"
