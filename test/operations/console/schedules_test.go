//go:build integration

package console_test

import "testing"

func TestSchedulesPage_PausesTriggersAndShowsPayload(t *testing.T) {
	browse(t, "schedules.mjs", startMesh(t).HTTP())
}
