package protocol

import (
	"maps"
	"strings"
	"testing"
)

func TestLabels_SurviveTheirHeader(t *testing.T) {
	want := Labels{"b.1": " a=b&c+d%20 é ", "A": "1"}
	got, err := ParseLabels(want.String())
	if err != nil || !maps.Equal(got, want) {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
}

func TestParseLabels_RefusesInvalidText(t *testing.T) {
	for text, want := range map[string]Code{
		"a": CodeInvalidArgs, "=1": CodeInvalidArgs, "a=1&a=2": CodeInvalidArgs, "a=%0A": CodeInvalidArgs, "a=%FF": CodeInvalidArgs,
		"a=%": CodeInvalidArgs, "a b=1": CodeInvalidArgs, "a=1;b=2": CodeInvalidArgs,
		"a=1&b=1&c=1&d=1&e=1&f=1&g=1&h=1&i=1":     CodeLimitExceeded,
		"a=" + strings.Repeat("x", MaxLabelBytes): CodeLimitExceeded,
		"a=" + strings.Repeat("%", 1<<20):         CodeLimitExceeded,
	} {
		if _, err := ParseLabels(text); CodeOf(err) != want {
			t.Errorf("%.40s: got %v, want %s", text, err, want)
		}
	}
	if _, err := ParseLabels("a=" + strings.Repeat("%26", MaxLabelBytes-1)); err != nil {
		t.Errorf("got %v for labels at the limit, want no error", err)
	}
}

func TestIncludesLabels_ComparesWholeLabels(t *testing.T) {
	all := Labels{"a": "12", "b": "c=3&d"}.String()
	for wanted, want := range map[string]bool{"": true, "a=12": true, all: true, "a=1": false, "c=3": false, "a=12&e=1": false} {
		if got := IncludesLabels(all, wanted); got != want {
			t.Errorf("%q: got %t, want %t", wanted, got, want)
		}
	}
}
