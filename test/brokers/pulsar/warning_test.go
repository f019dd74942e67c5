//go:build integration

package pulsar_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// awaitWarning waits until the named broker has a warning that contains the given text or, if
// present is false, has no such warning.
func awaitWarning(t *testing.T, m *harness.Mesh, name, of string, present bool) {
	t.Helper()
	harness.Await(t, "the expected warning state for "+of, func() bool {
		return strings.Contains(strings.Join(m.Brokers()[name].Warnings, "\n"), of) == present
	})
}

// A namespace TTL or a partitioned topic created at run time raises a warning. Reverting the change
// clears it.
func TestWarnings_FollowRuntimeSettingChanges(t *testing.T) {
	t.Parallel()
	server := live.SharedPulsar(t)
	namespace := server.Namespace(t)
	m := harness.Start(t, harness.OnPulsar(t, server, namespace, 100)...)
	c := m.Connect()
	taken, _ := harness.WorkManually(t, c, "set", "tasks")
	at := "namespaces/" + live.Tenant + "/" + namespace + "/messageTTL"
	server.Admin(t, http.MethodPost, at, 3600, nil)
	awaitWarning(t, m, "pulsar", "a message TTL", true)
	if out := m.Run("broker", "ls"); !strings.Contains(out.Stdout+out.Stderr, "a message TTL") {
		t.Errorf("broker ls lacks the warning: %+v", out)
	}
	if out := m.Run("mesh", "diagnose"); !strings.Contains(out.Stdout+out.Stderr, "a message TTL") {
		t.Errorf("diagnose lacks the warning: %+v", out)
	}
	server.Admin(t, http.MethodDelete, at, nil, nil)
	awaitWarning(t, m, "pulsar", "a message TTL", false)

	topic := "persistent/" + live.Tenant + "/" + namespace + "/queue:set:tasks"
	harness.Await(t, "the worker's topic", func() bool { return server.Subscriptions(t, namespace, "queue:set:tasks") != nil })
	server.Admin(t, http.MethodDelete, topic+"?force=true", nil, nil)
	harness.Await(t, "partitions", func() bool { // retried if the mesh recreates the topic first
		if err := server.TryAdmin(http.MethodPut, topic+"/partitions", 3, nil); err == nil {
			return true
		}
		_ = server.TryAdmin(http.MethodDelete, topic+"?force=true", nil, nil)
		return false
	})
	awaitWarning(t, m, "pulsar", "queue:set:tasks has 3 partitions", true)
	server.Admin(t, http.MethodDelete, topic+"/partitions?force=true", nil, nil)
	awaitWarning(t, m, "pulsar", "queue:set:tasks", false)
	harness.Publish(t, c, client.Queue("set", "tasks"), "x")
	harness.Receive(t, "a delivery", taken).End <- nil
}
