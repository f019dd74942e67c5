package brokerurl_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/config/brokerurl"
)

func TestSplit_ReturnsOneURLPerAddress(t *testing.T) {
	for text, want := range map[string]string{
		"a,b":                          "a,b",
		"amqp://a":                     "amqp://a",
		"amqp://u:p,q@a:1,[::1]:2/v,w": "amqp://u:p,q@a:1/v,w amqp://u:p,q@[::1]:2/v,w",
		"redis://:{file:f}@a,b?x=1,2":  "redis://:{file:f}@a?x=1,2 redis://:{file:f}@b?x=1,2",
		"stomp://a,":                   "stomp://a stomp://",
	} {
		if got := strings.Join(brokerurl.Split(text), " "); got != want {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}
