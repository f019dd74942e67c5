package scope_test

import (
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

func TestRoute_NormalizesNames(t *testing.T) {
	cases := []struct{ execution, name, route string }{
		{"E1", "scraping.tasks", "scraping.tasks"},
		{"E1", "/queue/scraping.tasks", "scraping.tasks"},
		{"E1", "/queue/E1/scraping.tasks", "scraping.tasks"},
		{"E1", "E1", "E1"},
		{"E1", "/queue/E1", "E1"},
		{"E1", "/queue/E1/E1", "E1"},
		{"E1", "queue", "queue"},
	}
	for _, c := range cases {
		if route, err := scope.Route(c.execution, c.name); err != nil || route != c.route {
			t.Errorf("Route(%q, %q) = %q, %v; want %q", c.execution, c.name, route, err, c.route)
		}
	}
}

func TestRoute_RejectsInvalidNames(t *testing.T) {
	cases := []struct{ execution, name, wantText string }{
		{"E1", "/queue/E2/r", `belongs to execution "E2"`},
		{"E1", "/queue/E10/r", `belongs to execution "E10"`},
		{"E10", "/queue/E1/r", `belongs to execution "E1"`},
		{"E1", "/queue/*/r", `belongs to execution "*"`},
		{"E1", "/queue//r", "belongs to execution"},
		{"E1", "/queue/E1/", "is empty"},
		{"E1", "/queue/", "is empty"},
		{"E1", "/queue/E1/a/b", "has '/'"},
		{"E1", "/queue/queue/E1/r", `belongs to execution "queue"`},
		{"E1", "/queue//queue/E1/r", "belongs to execution"},
		{"E1", "queue/E1/r", "has '/'"},
		{"E1", "/topic/t", "has '/'"},
		{"E1", "/QUEUE/r", "has '/'"},
		{"E1", ">", "has '>'"},
		{"*", "r", "execution id"},
		{"", "r", "execution id"},
		{"a.b", "r", "execution id"},
	}
	for _, c := range cases {
		_, err := scope.Route(c.execution, c.name)
		if protocol.CodeOf(err) != protocol.CodeInvalidName || !strings.Contains(err.Error(), c.wantText) {
			t.Errorf("Route(%q, %q): got %v, want INVALID_NAME containing %q", c.execution, c.name, err, c.wantText)
		}
	}
}

// Every accepted form of a route must normalize to the same scoped name.
func TestRoute_NeverDoublesPrefix(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		execution, name := token().Draw(t, "execution"), hostile().Draw(t, "name")
		route, err := scope.Route(execution, name)
		if err != nil {
			return
		}
		scoped := scope.ScopedName(execution, route)
		for _, form := range []string{route, scope.QueuePrefix + route, scoped} {
			if roundTrip, err := scope.Route(execution, form); err != nil || roundTrip != route {
				t.Fatalf("Route(%q) = %q, but Route(%q) = %q, %v", name, route, form, roundTrip, err)
			}
		}
		if e, r, err := scope.ParseScoped(scoped); err != nil || e != execution || r != route {
			t.Fatalf("%q parses as %q, %q, %v", scoped, e, r, err)
		}
	})
}

func TestParseScoped_RejectsInvalidNames(t *testing.T) {
	for _, name := range []string{"", "r", "/queue/r", "/queue//r", "/queue/E/", "/queue/E/a/b", "/queue/E/r.dlq", "/queue/*/r", "/topic/t", "queue/E/r", "/queue/E/a b"} {
		if e, r, err := scope.ParseScoped(name); protocol.CodeOf(err) != protocol.CodeInvalidName {
			t.Errorf("ParseScoped(%q) = %q, %q, %v; want INVALID_NAME", name, e, r, err)
		}
	}
}

func TestTopic_NormalizesAndValidates(t *testing.T) {
	for name, want := range map[string]string{"t": "t", "/topic/orders.created": "orders.created", "a:b": "a:b"} {
		if topic, err := scope.Topic(name); err != nil || topic != want {
			t.Errorf("Topic(%q) = %q, %v", name, topic, err)
		}
	}
	for _, name := range []string{"", "/topic/", "/queue/t", "/topic/a/b", "/topic//topic/a", "a b", "t.*"} {
		if topic, err := scope.Topic(name); protocol.CodeOf(err) != protocol.CodeInvalidName {
			t.Errorf("Topic(%q) = %q, %v", name, topic, err)
		}
	}
}

func TestSubscriptionName_AppendsExecutionPrefix(t *testing.T) {
	for execution, want := range map[string]string{
		"019ce6d0-7b1c-7000-8000-0123456789ab": "web-scraper:019ce6d0",
		"12345678":                             "web-scraper:12345678",
		"E1":                                   "web-scraper:E1",
	} {
		if got := scope.SubscriptionName("web-scraper", execution); got != want {
			t.Errorf("execution %s: got %q, want %q", execution, got, want)
		}
	}
}

func TestApplicationOf_IsTextBeforeFirstDot(t *testing.T) {
	for name, want := range map[string]string{
		"shop.a.b": "shop", "/queue/run/shop-admin.a": "shop-admin", "*/shop.a": "shop", "/jobs/shop.a": "shop",
		"shop": "", "/queue/run/a": "", "/topic/shop.a": "", "shop.a::@group": "",
		"shop.a::@till.b": "till", "shop.a::observer:till.b": "", "shop.a::listen:1": "",
	} {
		if got := scope.ApplicationOf(name); got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}
