package config_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// brokersWith returns a configuration with one Redis broker for each "name=addresses" in entries.
func brokersWith(entries string) string {
	var text strings.Builder
	for entry := range strings.FieldsSeq(entries) {
		name, addresses, _ := strings.Cut(entry, "=")
		fmt.Fprintf(&text, "  %s: {name: redis, config: {redis_url: 'redis://:S3cret@%s'}}\n", name, addresses)
	}
	return "brokers:\n" + text.String()
}

func TestAddressList_KeepsBrokerID(t *testing.T) {
	for _, c := range []struct{ before, after, want string }{
		{"a=h1", "b=h2,h1", "a:active"},
		{"a=h1,h2", "b=h2:6379,h1", "a:active"},
		{"a=h1,h2", "b=h2,h3", "a:active"},
		{"a=h1,h2", "b=h2", "a:active"},
		{"a=h1,h2", "b=h3,h4", "b:active a:draining"},
		{"b=h1,h2", "a=h1 b=h2", "a:active b:active"},
		{"a=h1 b=h2", "b=h1,h2", "b:active a:draining"},
	} {
		brokers := config.ResolveBrokers(&config.Check(mustParse(t, brokersWith(c.before))).Config, nil)
		after := config.Check(mustParse(t, brokersWith(c.after)))
		for range 2 { // the registry resolves a stored list again
			brokers = config.ResolveBrokers(&after.Config, brokers)
			var got []string
			for _, b := range brokers {
				got = append(got, b.ID+":"+string(b.State))
				if hasSecret(b.Address) {
					t.Errorf("got the address %s, want no secret", b.Address)
				}
			}
			if strings.Join(got, " ") != c.want {
				t.Errorf("%s, then %s: got %v, want %s", c.before, c.after, got, c.want)
			}
		}
	}
}

func TestAddressList_RefusesInvalidLists(t *testing.T) {
	for entries, want := range map[string]string{
		"a=h1,":                   "host1:port,host2:port",
		"a=h1,h2:0":               "invalid port",
		"a=h1,h1":                 "each address once",
		"a=h1,redis://h2":         "scheme only at the start",
		"a=h1,redis://:S3cret@h2": "host1:port,host2:port",
		"a=h1,h2 b=h3,h2":         "same broker as brokers.a",
	} {
		_, err := config.Parse("f", []byte(brokersWith(entries)), nil)
		if got := fmt.Sprint(err); !strings.Contains(got, want) || hasSecret(got) {
			t.Errorf("%s: got %s, want %q and no secret", entries, got, want)
		}
	}
}

func TestAddressList_CannotBeExtendedWithMaskedSecret(t *testing.T) {
	stored := mustParse(t, brokersWith("a=h1,h2"))
	for addresses, want := range map[string]protocol.Code{"h1,h2": "", "h1,h2,other": protocol.CodeInvalidArgs} {
		shown := strings.Replace(string(config.Redacted(stored.JSON())), "h1,h2", addresses, 1)
		change, err := config.ParseDocument([]byte(shown))
		if err != nil || hasSecret(shown) {
			t.Fatalf("got %s, %v, want no secret", shown, err)
		}
		if _, err := stored.Edit(change, false); protocol.CodeOf(err) != want {
			t.Errorf("%s: got %v, want the code %q", addresses, err, want)
		}
	}
}
