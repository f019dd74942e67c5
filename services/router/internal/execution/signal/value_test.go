package signal

import (
	"strconv"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestCanonical_IgnoresFormatting(t *testing.T) {
	for value, want := range map[string]string{
		"":                                    "true",
		" false ":                             "false",
		`{"b": 12345678901234567890, "a": 1}`: `{"a":1,"b":12345678901234567890}`,
		`"\u00e9"`:                            `"é"`,
	} {
		if got, err := Canonical([]byte(value)); string(got) != want || err != nil {
			t.Errorf("%q: got %s, %v, want %s", value, got, err, want)
		}
	}
}

func TestCanonical_DoesNotCountEscapes(t *testing.T) {
	for escape, bytes := range map[string]int{`\u003c`: 1, `\u6f22`: 3} {
		fitting := (clientwire.MaxSignalBytes - len(`""`)) / bytes
		for n, want := range map[int]protocol.Code{fitting: "", fitting + 1: protocol.CodePayloadTooLarge} {
			if _, err := Canonical([]byte(`"` + strings.Repeat(escape, n) + `"`)); protocol.CodeOf(err) != want {
				t.Errorf("%d times %s: got %v, want the code %q", n, escape, err, want)
			}
		}
	}
}

func TestCanonical_RefusesInvalidValue(t *testing.T) {
	for value, want := range map[string]protocol.Code{
		"null": protocol.CodeInvalidArgs,
		"{":    protocol.CodeInvalidArgs,
		strconv.Quote(strings.Repeat("x", clientwire.MaxSignalBytes)): protocol.CodePayloadTooLarge,
	} {
		if _, err := Canonical([]byte(value)); protocol.CodeOf(err) != want {
			t.Errorf("%.20q: got %v, want %s", value, err, want)
		}
	}
}
