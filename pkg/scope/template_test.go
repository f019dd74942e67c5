package scope

import "testing"

func TestTemplate_OmitsExecutionAndListener(t *testing.T) {
	for queue, want := range map[string]string{
		"/queue/run-1/files.parse":      "files.parse",
		"orders.created::observer:mail": "orders.created::observer:mail",
		"orders::@billing":              "orders::@billing",
		"orders::listen:0a1b:2c":        "orders::listen",
	} {
		if got := Template(queue); got != want {
			t.Errorf("Template(%q) = %q, want %q", queue, got, want)
		}
		folded := AggregateName(queue)
		if !IsAggregate(folded) || IsAggregate(queue) || Template(folded) != want {
			t.Errorf("AggregateName(%q) = %q with template %q", queue, folded, Template(folded))
		}
		if _, _, err := ParseScoped(folded); err == nil {
			t.Errorf("aggregate name %q is a valid queue name", folded)
		}
	}
}
