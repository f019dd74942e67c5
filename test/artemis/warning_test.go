//go:build integration

package artemis_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// TestSetWhileItRuns: what somebody sets for the addresses of some queues while the mesh
// runs is told by the name of each, and when that is over.
func TestSetWhileItRuns(t *testing.T) {
	t.Parallel()
	server := shared(t)
	p := on(t, server, server.URL())
	for _, route := range []string{"tasks", "other"} {
		p.publish(client.Queue("set", route), "x")
	}
	warned := func(of string, is bool) {
		t.Helper()
		harness.Await(t, "whether there is a warning of "+of, func() bool {
			return strings.Contains(strings.Join(p.mesh.Brokers()["artemis"].Warnings, "\n"), of) == is
		})
	}
	server.Manage(t, nil, "", "addAddressSettings(java.lang.String,java.lang.String)", "set/tasks", `{"redeliveryDelay":5000}`)
	const late = "in the queue set/tasks instead of the mesh, and messages may be lost or late: redelivery-delay is 5000"
	warned(late, true)
	warned("set/other", false)
	for _, command := range []string{"broker ls", "diagnose"} {
		if said := p.mesh.Run(strings.Fields(command)...); !strings.Contains(said.Stdout+said.Stderr, late) {
			t.Errorf("%s says %+v", command, said)
		}
	}
	server.Manage(t, nil, "", "removeAddressSettings(java.lang.String)", "set/tasks")
	warned("set/tasks", false)
	taken, _ := p.work("set", "tasks")
	harness.Receive(t, "a delivery", taken).End <- nil
}
