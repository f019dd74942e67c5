package cli

import "testing"

func TestBalanceName_NamesTheRouteOfDeletedQueues(t *testing.T) {
	for queue, want := range map[string]string{
		"/queue//parse":      "parse (deleted queues)",
		"/queue/run-1/parse": "/queue/run-1/parse",
		"/jobs/mail":         "/jobs/mail",
	} {
		if got := balanceName(queue); got != want {
			t.Errorf("balanceName(%q) = %q, want %q", queue, got, want)
		}
	}
}
