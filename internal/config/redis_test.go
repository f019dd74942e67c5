package config_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestCheck_RedisKeys(t *testing.T) {
	c := config.Check(mustParse(t, "adapter: {name: redis}"))
	got := string(c.Config.Adapter.Config)
	location, err := config.BrokerLocation(c.Config.Adapter)
	if c.Err() != nil || err != nil || got != `{"redis_url":"redis://localhost:6379"}` || location != "redis://localhost:6379" {
		t.Errorf("defaults: got %+v at %s: %v, %v", got, location, c.Err(), err)
	}
	for text, want := range map[string]string{
		"adapter: {name: redis, config: {redis_url: 'http://h'}}":                                   "key adapter.config.redis_url: must be a URL such as redis://",
		"adapter: {name: redis, config: {delay: mesh}}":                                             "key adapter.config.delay: unknown key",
		"brokers: {a: {name: redis}, b: {name: redis, config: {redis_url: 'redis://localhost/7'}}}": "key brokers.b.config: refers to the same broker as brokers.a",
		"adapter: {name: rabbitmq, config: {delay: broker}}":                                        "key adapter.config.delay: invalid value \"broker\": must be mesh or native",
	} {
		if _, err := config.Parse("f.yaml", []byte(text), nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s\n  got error %v, want %s", text, err, want)
		}
	}
}

// The unmodified default queue is exempt, because it exists implicitly.
func TestCheck_RejectsNamedQueuesOnTopicOnlyBroker(t *testing.T) {
	for text, parseErr := range map[string]string{
		"adapter: {name: redis}":                                                                                        "",
		"adapter: {name: redis}\nqueue_configs: {default: {}}":                                                          "",
		"adapter: {name: redis}\nqueue_configs: {default: {concurrency: 2}}":                                            "queue_configs.default",
		"adapter: {name: redis}\nqueue_configs: {mail: {}}":                                                             "queue_configs.mail",
		"brokers: {live: {name: redis}}\nqueue_configs: {mail: {}}":                                                     "",
		"brokers: {live: {name: redis}}\nqueue_configs: {mail: {}, b: {}}\nroutes: [{pattern: /jobs/m*, broker: live}]": "queue_configs.mail",
		"adapter: {name: redis}\nqueue_configs: {mail: {}}\nroutes: [{pattern: /jobs/**, broker: builtin}]":             "",
	} {
		_, err := config.Parse("f.yaml", []byte(text), nil)
		if (err != nil) != (parseErr != "") || err != nil && !strings.Contains(err.Error(), "key "+parseErr+": unsupported") {
			t.Errorf("%s\n  unexpected result: %v", text, err)
		}
	}
	r := config.Check(config.Document{"adapter": map[string]any{"name": "redis"}, "queue_configs": map[string]any{"mail": map[string]any{}}})
	if protocol.CodeOf(r.Err()) != protocol.CodeUnsupported {
		t.Errorf("got %v, want UNSUPPORTED", r.Err())
	}
}
