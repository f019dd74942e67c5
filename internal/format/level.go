package format

// The format levels of this build. docs/reference/compatibility.md describes how to add a level.
const (
	// Newest is the highest level that this build reads and writes. A new mesh starts at this level.
	Newest Level = 1
	// Oldest is the lowest level of a mesh that this build can join.
	Oldest Level = 1
)

// features lists every feature that needs a level above First. Declare a Feature constant for each row.
var features = []Requirement{}
