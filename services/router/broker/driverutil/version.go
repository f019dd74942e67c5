package driverutil

import (
	"cmp"
	"fmt"
)

// Tested is the range of a broker's releases that the tests cover, such as 3.10 to 4.2. It includes
// both ends and all their patch releases.
type Tested struct{ Oldest, Newest string }

func (t Tested) includes(version string) bool {
	return compareReleases(t.Oldest, version) <= 0 && compareReleases(version, t.Newest) <= 0
}

// compareReleases orders two versions by their major and minor numbers.
func compareReleases(a, b string) int {
	majorA, minorA := ParseVersion(a)
	majorB, minorB := ParseVersion(b)
	return cmp.Or(cmp.Compare(majorA, majorB), cmp.Compare(minorA, minorB))
}

// SetVersion records the server's version for NewHealth, and sets a warning while it is outside tested.
// A driver calls it after each reconnect, because the server may have been upgraded. An empty version
// is unknown, and causes no warning.
func (b *Base) SetVersion(version string, tested Tested) {
	b.version.Store(&version)
	var warnings []string
	if version != "" && !tested.includes(version) {
		warnings = append(warnings, fmt.Sprintf("server version %s is untested with this release of Waybill; "+
			"use a version from %s to %s, or test your workload on it first", version, tested.Oldest, tested.Newest))
	}
	b.SetWarnings(b.Log, "version", warnings...)
}
