package format

// The format levels of this build. docs/reference/compatibility.md describes how to add a level.
const (
	// Newest is the highest level that this build reads and writes. A new mesh starts at this level.
	Newest Level = 6
	// Oldest is the lowest level of a mesh that this build can join, and of a backup that it can restore.
	Oldest Level = 6
)

// olderDataRemedy ends the error for data below the level Oldest.
const olderDataRemedy = "there is no upgrade path, so drain the mesh with Waybill 0.3.0 (commit e5b608dd), whose upgrade guide covers data below level 4, " +
	"and then start this version with new data (see docs/how-to/upgrade.md#replace-a-mesh-of-an-older-format)"

// features lists every feature that needs a level above Oldest. Declare a Feature constant for each row.
var features = []Requirement{}
