package live

import (
	"cmp"
	"net/http"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nuid"
)

// RabbitMQ is a running RabbitMQ broker.
type RabbitMQ struct{ *server }

var rabbitMQ = kind{
	name: "RabbitMQ", script: "rabbitmq.sh", ports: []string{"AMQP_PORT", "MANAGEMENT_PORT", "EPMD_PORT", "DISTRIBUTION_PORT"}, addresses: 2,
}

// RabbitMQMajor returns the major version of RabbitMQ that WAYBILL_RABBITMQ selects. The default is "4".
func RabbitMQMajor() string { return cmp.Or(os.Getenv("WAYBILL_RABBITMQ"), "4") }

// SharedRabbitMQ returns the broker shared by all tests in this process. Tests must use their own
// virtual hosts and must not stop it.
func SharedRabbitMQ(t testing.TB) *RabbitMQ {
	t.Helper()
	return &RabbitMQ{rabbitMQ.shared(t)}
}

// RunRabbitMQ starts a broker that stops, and removes its data, when this process exits. The data
// is stored under parentDir, or the system's temporary directory if that is empty.
func RunRabbitMQ(parentDir string) (*RabbitMQ, error) {
	s, err := rabbitMQ.run(parentDir)
	return &RabbitMQ{s}, err
}

// StartRabbitMQ starts a private broker that the test may kill and restart. The config lines are
// added to its rabbitmq.conf.
func StartRabbitMQ(t testing.TB, config ...string) *RabbitMQ {
	t.Helper()
	return &RabbitMQ{rabbitMQ.start(t, config...)}
}

// VirtualHost creates an empty virtual host and returns its AMQP URL. The virtual host is deleted
// when the test ends.
func (r *RabbitMQ) VirtualHost(t testing.TB) string {
	t.Helper()
	at, remove, err := r.MakeVirtualHost()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if r.cmd == nil {
			return // the broker was killed
		}
		if err := remove(); err != nil {
			t.Error(err)
		}
	})
	return at
}

// MakeVirtualHost is like VirtualHost for use outside a test. The caller must call remove.
func (r *RabbitMQ) MakeVirtualHost() (amqp string, remove func() error, err error) {
	name := "t" + nuid.Next()
	if err := r.admin(http.MethodPut, "/api/vhosts/"+name, struct{}{}, nil); err != nil {
		return "", nil, err
	}
	all := map[string]string{"configure": ".*", "write": ".*", "read": ".*"}
	if err := r.admin(http.MethodPut, "/api/permissions/"+name+"/guest", all, nil); err != nil {
		return "", nil, err
	}
	remove = func() error { return r.admin(http.MethodDelete, "/api/vhosts/"+name, nil, nil) }
	return r.addresses[0] + "/" + name, remove, nil
}

// CloseConnections makes the broker close every connection to the virtual host of an AMQP URL.
func (r *RabbitMQ) CloseConnections(t testing.TB, amqp string) {
	t.Helper()
	at, err := url.Parse(amqp)
	if err != nil {
		t.Fatal(err)
	}
	r.Control(t, "close_all_connections", "--vhost", strings.TrimPrefix(at.Path, "/"), "severed by a test")
}

// Admin sends a request to the management API. The path starts with /api/. The response is decoded
// into into, unless that is nil.
func (r *RabbitMQ) Admin(t testing.TB, method, path string, body, into any) {
	t.Helper()
	if err := r.admin(method, path, body, into); err != nil {
		t.Fatalf("RabbitMQ %s %s: %v", method, path, err)
	}
}

// rabbitMQTimeout limits one management request. RabbitMQ deletes the queues of a virtual host one by one.
const rabbitMQTimeout = 3 * time.Minute

func (r *RabbitMQ) admin(method, path string, body, into any) error {
	return doJSONWithin(rabbitMQTimeout, method, r.addresses[1]+path, body, into)
}

// Control runs rabbitmqctl and returns its output.
func (r *RabbitMQ) Control(t testing.TB, args ...string) string {
	t.Helper()
	return r.run(t, append([]string{"ctl", "--quiet"}, args...)...)
}
