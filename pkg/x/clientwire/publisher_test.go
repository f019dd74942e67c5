package clientwire_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// A name must survive encoding, up to MaxPublisher bytes, and its token must be valid in a NATS
// subject.
func TestPublisherToken_RoundTrip(t *testing.T) {
	for name, want := range map[string]string{
		"orders-api":                  "orders-api",
		"host.example/program":        "host.example/program",
		"a b\tc*>~%41":                "a b\tc*>~%41",
		"größe":                       "größe",
		strings.Repeat("x", 200):      strings.Repeat("x", clientwire.MaxPublisher),
		strings.Repeat(".", 33):       strings.Repeat(".", clientwire.MaxPublisher/3),
		strings.Repeat("a", 95) + ".": strings.Repeat("a", 95),
	} {
		token := clientwire.PublisherToken(name)
		if strings.ContainsAny(token, " \t.*>~") {
			t.Errorf("PublisherToken(%q) = %q, want a valid subject token", name, token)
		}
		if got := clientwire.PublisherName(clientwire.PublisherOf("_INBOX.abc." + token + ".1-2~")); got != want {
			t.Errorf("name %q decoded as %q", name, got)
		}
	}
	for _, reply := range []string{"", "_INBOX.abc.1-2", "_INBOX.abc.by=x", "by=x.1", "_INBOX.by=" + strings.Repeat("x", 200) + ".1"} {
		if got := clientwire.PublisherOf(reply); got != "" {
			t.Errorf("PublisherOf(%q) = %q, want empty", reply, got)
		}
	}
	if got := clientwire.PublisherName("%zz"); got != "%zz" {
		t.Errorf("malformed name decoded as %q, want it unchanged", got)
	}
}
