package format

// The format levels of this build. docs/reference/compatibility.md describes how to add a level.
const (
	// Newest is the highest level that this build reads and writes. A new mesh starts at this level.
	Newest Level = 5
	// Oldest is the lowest level of a mesh that this build can join, and of a backup that it can restore. A mesh keeps
	// the records that it wrote at lower levels, so those must stay readable.
	Oldest Level = 5
)

// UpgradeRelease is the release that raises older data to the level Oldest.
const UpgradeRelease = "0.3.0 (commit e5b608dd)"

// features lists every feature that needs a level above Oldest. Declare a Feature constant for each row.
var features = []Requirement{}
