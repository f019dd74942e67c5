package config_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/wire"
)

func mustParse(t *testing.T, text string) config.Document {
	t.Helper()
	file, err := config.Parse("f.yaml", []byte(text), nil)
	if err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	return file.Document
}

func TestParse_ReportsInvalidBrokersAndRoutes(t *testing.T) {
	const one = "brokers: {one: {name: rabbitmq, config: {amqp_url: 'amqp://h/'}}}\n"
	for text, want := range map[string]string{
		"brokers: {one: {config: {}}}":                                                                        "line 1, key brokers.one.name",
		"brokers: {one: {name: builtin}}":                                                                     "key brokers.one.name: invalid value \"builtin\"",
		"brokers: {rabbitmq: {name: rabbitmq}}":                                                               "key brokers.rabbitmq: rabbitmq is reserved as an adapter name",
		"brokers: {One: {name: rabbitmq}}":                                                                    "key brokers.One: ",
		"brokers: {one: {name: rabbitmq, state: off}}":                                                        "key brokers.one.state",
		"brokers: {one: {name: rabbitmq, config: {url: x}}}":                                                  "key brokers.one.config.url",
		"brokers: {one: {name: rabbitmq, url: x}}":                                                            "valid keys are config, name, state",
		"brokers: {one: {name: rabbitmq, config: {prefix: amq}}}":                                             "key brokers.one.config.prefix: invalid prefix: RabbitMQ reserves",
		one + "adapter: {name: rabbitmq, config: {amqp_url: 'amqp://u:p@h:5672'}}":                            "key brokers.one.config: refers to the same broker as adapter",
		one + "adapter: {name: rabbitmq, config: {amqp_url: 'amqp://h/%2F'}}":                                 "key brokers.one.config: refers to the same broker as adapter",
		one + "routes: [{pattern: /topic/a, broker: one}, {pattern: /x/a, broker: one}]":                      "line 2, key routes.1.pattern: must start with",
		one + "routes: [{pattern: '/topic/a b', broker: one}]":                                                "key routes.0.pattern",
		one + "routes: [{broker: one}]":                                                                       "key routes.0.pattern: required key is missing",
		one + "routes: [{pattern: /topic/a, broker: two}]":                                                    "key routes.0.broker: unknown broker \"two\": must be builtin or one",
		one + "routes: [{pattern: /topic/a, broker: rabbitmq}]":                                               "key routes.0.broker",
		one + "routes: {a: b}":                                                                                "key routes: must be a list",
		strings.Replace(one, "}}}", "}, state: draining}}", 1) + "routes: [{pattern: /topic/a, broker: one}]": "key routes.0.broker: one is draining",
	} {
		if _, err := config.Parse("f.yaml", []byte(text), nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s\n  got error %v, want %s", text, err, want)
		}
	}
}

func TestCheck_WarnsOfQueueRouteToTopicOnlyBroker(t *testing.T) {
	for text, want := range map[string]string{
		"adapter: {name: redis}\nroutes: [{pattern: /queue/a/**, broker: redis}]":                                       "key routes.0.broker: redis (redis) supports only topics",
		"brokers: {live: {name: redis}}\nroutes: [{pattern: /topic/a, broker: live}]":                                   "",
		"brokers: {live: {name: redis}}\nroutes: [{pattern: /**, broker: live}]":                                        "",
		"brokers: {live: {name: redis}}\nroutes: [{pattern: /topic/a, broker: live}, {pattern: /jobs/a, broker: live}]": "key routes.1.broker: live (redis) supports only topics",
	} {
		r := config.Check(mustParse(t, text))
		if got := strings.Join(r.WarningTexts(), "\n"); r.Err() != nil || !strings.HasPrefix(got, want) || want == "" && got != "" {
			t.Errorf("%s\n  got warnings %q and error %v, want warning %q", text, got, r.Err(), want)
		}
	}
}

// The first matching route wins, and a subscriber's queue uses the broker of its topic.
func TestRouting_FirstMatchWins(t *testing.T) {
	c := config.Check(mustParse(t, `
brokers: {one: {name: rabbitmq}, two: {name: rabbitmq, config: {prefix: two}}}
routes:
- {pattern: /queue/orders-*/**, broker: one}
- {pattern: /queue/*/mail, broker: two}
- {pattern: /topic/news.*, broker: two}
- {pattern: /topic/news.**, broker: builtin}
- {pattern: /topic/**, broker: one}
- {pattern: /jobs/mail, broker: two}
`)).Config
	p := config.PlacementOf(&c, config.ResolveBrokers(&c, nil))
	r, err := config.NewRouting(&p)
	if err != nil {
		t.Fatal(err)
	}
	for queue, want := range map[string]string{
		"/queue/orders-7/a.b": "one", "/queue/orders-7/mail": "one", "/queue/x/mail": "two", "/queue/x/mail.b": "builtin", "/queue/x/a": "builtin",
		"/topic/news.a::observer:o": "two", "/topic/news.a.b::@g": "builtin", "/topic/other::@g": "one", "/jobs/mail": "two", "/jobs/mail2": "builtin",
	} {
		if got := r.BrokerForQueue(queue); got != want {
			t.Errorf("%s: got broker %s, want %s", queue, got, want)
		}
	}
}

// A broker keeps its ID while its location is unchanged. A removed broker drains under a unique
// name.
func TestResolveBrokers_KeepsIDsAndDrainsRemoved(t *testing.T) {
	var brokers []wire.PlacedBroker
	for _, step := range []struct{ text, want string }{
		{"adapter: {name: builtin}", ""},
		{"adapter: {name: rabbitmq, config: {amqp_url: 'amqp://a/'}}", "rabbitmq=rabbitmq active"},
		{"adapter: {name: rabbitmq, config: {amqp_url: 'amqp://u:new@a:5672/'}}", "rabbitmq=rabbitmq active"},
		{"adapter: {name: rabbitmq, config: {amqp_url: 'amqp://b/'}}", "rabbitmq=rabbitmq-# active, rabbitmq-#=rabbitmq draining replaced"},
		{"brokers: {one: {name: rabbitmq, config: {amqp_url: 'amqp://a/'}}}", "one=rabbitmq active, rabbitmq=rabbitmq-# draining replaced"},
		{"brokers: {one: {name: rabbitmq, state: draining, config: {amqp_url: 'amqp://a/'}}}", "one=rabbitmq draining, rabbitmq=rabbitmq-# draining replaced"},
		{"brokers: {one: {name: rabbitmq, state: retired, config: {amqp_url: 'amqp://a/'}}}", "rabbitmq=rabbitmq-# draining replaced"},
	} {
		c := config.Check(mustParse(t, step.text)).Config
		brokers = config.ResolveBrokers(&c, brokers)
		if got := formatBrokers(brokers); got != step.want {
			t.Errorf("%s\n  got %s\n want %s", step.text, got, step.want)
		}
		if again := config.ResolveBrokers(&c, brokers); formatBrokers(again) != formatBrokers(brokers) {
			t.Errorf("%s\n  second call changed the result to %s", step.text, formatBrokers(again))
		}
	}
}

// formatBrokers formats brokers, with each hash suffix replaced by #.
func formatBrokers(brokers []wire.PlacedBroker) string {
	texts := make([]string, len(brokers))
	for i, b := range brokers {
		texts[i] = maskSuffix(b.Name) + "=" + maskSuffix(b.ID) + " " + string(b.State)
		if b.Replaced {
			texts[i] += " replaced"
		}
	}
	return strings.Join(texts, ", ")
}

func maskSuffix(name string) string {
	if head, _, is := strings.Cut(name, "-"); is {
		return head + "-#"
	}
	return name
}

func TestMerge_DropsConfigWhenKindChanges(t *testing.T) {
	before := config.Document{"brokers": map[string]any{"one": map[string]any{"name": "rabbitmq", "config": map[string]any{"prefix": "p"}, "state": "draining"}}}
	for change, want := range map[string]string{
		`{"brokers":{"one":{"name":"other"}}}`:               `{"brokers":{"one":{"name":"other","state":"draining"}}}`,
		`{"brokers":{"one":{"state":"active"}}}`:             `{"brokers":{"one":{"config":{"prefix":"p"},"name":"rabbitmq","state":"active"}}}`,
		`{"brokers":{"one":null}}`:                           `{"brokers":{}}`,
		`{"routes":[{"pattern":"/topic/a","broker":"one"}]}`: `{"brokers":{"one":{"config":{"prefix":"p"},"name":"rabbitmq","state":"draining"}},"routes":[{"broker":"one","pattern":"/topic/a"}]}`,
	} {
		d, err := config.ParseDocument([]byte(change))
		if err != nil {
			t.Fatal(err)
		}
		if got := string(before.Merge(d).JSON()); got != want {
			t.Errorf("%s: got %s, want %s", change, got, want)
		}
	}
}

func TestRedact_MasksPasswordKeys(t *testing.T) {
	d := wire.ConfigDifference{Key: "brokers.one.config.password", After: []byte(`"s3cret"`)}
	config.RedactDifference(&d)
	result := string(config.Redacted([]byte(`{"brokers":{"one":{"config":{"password":"s3cret","amqp_url":"amqp://u:s3cret@h"}}}}`)))
	if strings.Contains(string(d.After)+result, "s3cret") || !strings.Contains(result, "amqp://u:") {
		t.Errorf("password was not masked: %s, %s", d.After, result)
	}
}

// An unescaped character that ends the host would make part of the password appear in the printed
// address.
func TestParse_DoesNotLeakUnescapedPassword(t *testing.T) {
	for _, password := range []string{"123/s3cret", "a/s3cret", "1?s3cret", "1#s3cret", "%s3cret"} {
		_, err := config.Parse("f.yaml", []byte("adapter: {name: rabbitmq, config: {amqp_url: 'amqp://u:"+password+"@h'}}"), nil)
		if err == nil || strings.Contains(err.Error(), "s3cret") || !strings.Contains(err.Error(), "%2F") {
			t.Errorf("%s: %v", password, err)
		}
	}
}
