package scope_test

import (
	"encoding/json"
	"os"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/scope"
)

// sharedNames is testdata/names.json, which the tests of the Python and TypeScript SDKs also read.
type sharedNames struct {
	Kinds  map[string]struct{ Valid, Invalid []string }
	Scoped []struct{ Execution, Name, Want string }
}

func readSharedNames(t *testing.T) (names sharedNames) {
	t.Helper()
	text, err := os.ReadFile("testdata/names.json")
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(text, &names); err != nil {
		t.Fatal(err)
	}
	return names
}

func TestCheck_MatchesSharedNames(t *testing.T) {
	kinds := readSharedNames(t).Kinds
	for kind, check := range map[string]func(string) error{
		"execution": scope.CheckExecution, "namespace": scope.CheckNamespace, "route": scope.CheckRoute,
		"queue": scope.CheckQueue, "topic": scope.CheckTopic, "observer": scope.CheckObserver, "group": scope.CheckGroup,
		"subscription": scope.CheckSubscription, "function": scope.CheckFunction,
	} {
		if len(kinds[kind].Valid) == 0 || len(kinds[kind].Invalid) == 0 {
			t.Errorf("names.json has no examples of the kind %s", kind)
		}
		for _, name := range kinds[kind].Valid {
			if err := check(name); err != nil {
				t.Errorf("%s %q: got %v, want no error", kind, name, err)
			}
		}
		for _, name := range kinds[kind].Invalid {
			if check(name) == nil {
				t.Errorf("%s %q: got no error, want INVALID_NAME", kind, name)
			}
		}
	}
}

func TestRouteAndTopic_MatchSharedNames(t *testing.T) {
	for _, c := range readSharedNames(t).Scoped {
		got := ""
		if strings.HasPrefix(c.Name, scope.TopicPrefix) {
			if topic, err := scope.Topic(c.Name); err == nil {
				got = scope.TopicPrefix + topic
			}
		} else if route, err := scope.Route(c.Execution, c.Name); err == nil {
			got = scope.ScopedName(c.Execution, route)
		}
		if got != c.Want {
			t.Errorf("%q in execution %s: got %q, want %q", c.Name, c.Execution, got, c.Want)
		}
	}
}
