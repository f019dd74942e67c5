//go:build integration

package artemis_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// An unsafe address setting added at run time raises a warning for the affected queue only.
// Removing the setting clears the warning.
func TestWarnings_FollowRuntimeSettingChanges(t *testing.T) {
	t.Parallel()
	server := shared(t)
	p := newFixture(t, server, server.URL())
	for _, route := range []string{"tasks", "other"} {
		p.publish(client.Queue("set", route), "x")
	}
	warned := func(of string, is bool) {
		t.Helper()
		harness.Await(t, "the expected warning state for "+of, func() bool {
			return strings.Contains(strings.Join(p.mesh.Brokers()["artemis"].Warnings, "\n"), of) == is
		})
	}
	server.Manage(t, nil, "", "addAddressSettings(java.lang.String,java.lang.String)", "set/tasks", `{"redeliveryDelay":5000}`)
	const late = "for queue set/tasks overrides Waybill and may lose or delay messages: redelivery-delay is 5000"
	warned(late, true)
	warned("set/other", false)
	for _, command := range []string{"broker ls", "mesh diagnose"} {
		if result := p.mesh.Run(strings.Fields(command)...); !strings.Contains(result.Stdout+result.Stderr, late) {
			t.Errorf("%s: unexpected result %+v", command, result)
		}
	}
	server.Manage(t, nil, "", "removeAddressSettings(java.lang.String)", "set/tasks")
	warned("set/tasks", false)
	taken, _ := p.work("set", "tasks")
	harness.Receive(t, "a delivery", taken).End <- nil
}
