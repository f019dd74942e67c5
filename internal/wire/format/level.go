package format

// The format levels of this build. docs/reference/compatibility.md describes how to add a level.
const (
	// Newest is the highest level that this build reads and writes. A new mesh starts at this level.
	Newest Level = 3
	// Oldest is the lowest level of a mesh that this build can join.
	Oldest Level = 3
	// OldestBackup is the lowest level of a backup that this build can restore. The restored mesh has at least
	// the level Oldest.
	OldestBackup Level = 2
)

// features lists every feature that needs a level above Oldest. Declare a Feature constant for each row.
var features = []Requirement{}
