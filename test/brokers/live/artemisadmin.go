package live

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"strings"
	"testing"
)

// StoredQueue is a queue as reported by Artemis.
//
//nolint:tagliatelle // these are Artemis's own names
type StoredQueue struct {
	Name        string `json:"name"` // unique within a broker
	Address     string `json:"address"`
	RoutingType string `json:"routingType"`         // ANYCAST, MULTICAST
	Messages    int64  `json:"messageCount,string"` // includes in-flight and scheduled messages
	Delivering  int64  `json:"deliveringCount,string"`
	Scheduled   int64  `json:"scheduledCount,string"`
	Consumers   int64  `json:"consumerCount,string"`
	Added       int64  `json:"messagesAdded,string"` // since the broker started
	Killed      int64  `json:"messagesKilled,string"`
	Durable     bool   `json:"durable,string"`
	AutoDelete  bool   `json:"autoDelete,string"`
}

// StoredMessage is a message as reported by Artemis.
type StoredMessage struct {
	ID         string
	Properties map[string]any // headers; numbers are float64
	Body       string         // truncated to 64 KiB
	Durable    bool
	Priority   int
}

// isInternalName reports whether a name belongs to the broker itself or to a temporary reply queue.
// Removing a reply queue while its connection closes can block the broker's management API
// permanently.
func isInternalName(name string) bool {
	return name == "DLQ" || name == "ExpiryQueue" || strings.HasPrefix(name, "$") || strings.HasPrefix(name, "activemq.")
}

// Queues returns all non-internal queues by name.
func (a *Artemis) Queues(t testing.TB) map[string]StoredQueue {
	t.Helper()
	all, err := a.queues()
	if err != nil {
		t.Fatal(err)
	}
	maps.DeleteFunc(all, func(name string, _ StoredQueue) bool { return isInternalName(name) })
	return all
}

// queues lists all queues. It retries the NullPointerException that Artemis throws if a queue is
// removed during the listing.
func (a *Artemis) queues() (map[string]StoredQueue, error) {
	var text string
	for retries := 0; ; retries++ {
		err := a.manage(&text, "", "listQueues(java.lang.String,int,int)", "", 1, 1<<20)
		if err == nil {
			break
		}
		if retries == maxListRetries || !strings.Contains(err.Error(), "NullPointerException") {
			return nil, err
		}
	}
	var page struct {
		Data []StoredQueue `json:"data"`
	}
	if err := json.Unmarshal([]byte(text), &page); err != nil {
		return nil, err
	}
	all := map[string]StoredQueue{}
	for _, q := range page.Data {
		all[q.Name] = q
	}
	return all, nil
}

// maxListRetries limits the retries of a queue listing.
const maxListRetries = 10

// Depth returns the number of messages in a queue, including in-flight and scheduled ones, or -1 if
// the queue does not exist.
func (a *Artemis) Depth(t testing.TB, queue string) int64 {
	t.Helper()
	all, err := a.queues()
	if err != nil {
		t.Fatal(err)
	}
	q, ok := all[queue]
	if !ok {
		return -1
	}
	return q.Messages
}

// Browse returns up to 200 ready or in-flight messages of a queue without consuming them.
func (a *Artemis) Browse(t testing.TB, queue string) []StoredMessage {
	t.Helper()
	var all []map[string]any
	a.Manage(t, &all, a.bean(t, queue), "browse()")
	made := make([]StoredMessage, len(all))
	for i, m := range all {
		made[i] = stored(m)
	}
	return made
}

// Scheduled returns the headers of a queue's scheduled messages. _AMQ_SCHED_DELIVERY holds the due
// time in Unix milliseconds.
func (a *Artemis) Scheduled(t testing.TB, queue string) (all []map[string]any) {
	t.Helper()
	a.Manage(t, &all, a.bean(t, queue), "listScheduledMessages()")
	return all
}

func stored(of map[string]any) StoredMessage {
	m := StoredMessage{Properties: map[string]any{}, ID: fmt.Sprint(of["messageID"])}
	for name, value := range of {
		if properties, is := value.(map[string]any); is && strings.HasSuffix(name, "Properties") {
			maps.Copy(m.Properties, properties)
		}
	}
	m.Body, _ = of["text"].(string)
	if body, is := of["BodyPreview"].([]any); is {
		m.Body = string(octets(body))
	}
	m.Durable, _ = of["durable"].(bool)
	priority, _ := of["priority"].(float64)
	m.Priority = int(priority)
	return m
}

// octets converts signed JSON numbers to bytes.
func octets(numbers []any) []byte {
	b := make([]byte, len(numbers))
	for i, n := range numbers {
		f, _ := n.(float64)
		b[i] = byte(int(f))
	}
	return b
}

// Purge deletes all messages of a queue, including scheduled ones.
func (a *Artemis) Purge(t testing.TB, queue string) {
	t.Helper()
	a.Manage(t, nil, a.bean(t, queue), "removeMessages(java.lang.String)", "")
}

// bean returns the name of a queue's management bean.
func (a *Artemis) bean(t testing.TB, queue string) string {
	t.Helper()
	all, err := a.queues()
	if err != nil {
		t.Fatal(err)
	}
	q, ok := all[queue]
	if !ok {
		t.Fatalf("Artemis has no queue %q", queue)
	}
	return fmt.Sprintf("component=addresses,address=%q,subcomponent=queues,routing-type=%q,queue=%q", q.Address, strings.ToLower(q.RoutingType), q.Name)
}

// Message types for Put.
const (
	ObjectMessage = 2
	TextMessage   = 3
	BytesMessage  = 4
	MapMessage    = 5
	StreamMessage = 6
)

// Put sends a message to an existing address through the management API. It can produce the message
// types and headers that clients of any Artemis protocol can.
func (a *Artemis) Put(t testing.TB, address string, kind int, body []byte, headers map[string]string) {
	t.Helper()
	user, password := a.credentials(t)
	text := base64.StdEncoding.EncodeToString(body)
	if kind == TextMessage {
		text = string(body)
	}
	a.Manage(t, nil, fmt.Sprintf("component=addresses,address=%q", address),
		"sendMessage(java.util.Map,int,java.lang.String,boolean,java.lang.String,java.lang.String)", headers, kind, text, true, user, password)
}

func (a *Artemis) credentials(t testing.TB) (user, password string) {
	t.Helper()
	at, err := url.Parse(a.URL())
	if err != nil {
		t.Fatal(err)
	}
	password, _ = at.User.Password()
	return at.User.Username(), password
}

// Connections returns the current number of connections and the total since the broker started.
func (a *Artemis) Connections(t testing.TB) (now, ever int64) {
	t.Helper()
	a.Manage(t, &now, "", "getConnectionCount()")
	a.Manage(t, &ever, "", "getTotalConnectionCount()")
	return now, ever
}

// Clear removes all non-internal queues and addresses, with their messages.
func (a *Artemis) Clear(t testing.TB) {
	t.Helper()
	if err := a.Empty(); err != nil {
		t.Fatal(err)
	}
}

// Empty is like Clear but returns an error instead of failing a test. It retries, because temporary
// queues can disappear concurrently.
func (a *Artemis) Empty() (err error) {
	const rounds = 3
	for range rounds {
		if err = a.emptyOnce(); err == nil {
			return nil
		}
	}
	return err
}

func (a *Artemis) emptyOnce() error {
	all, err := a.queues()
	if err != nil {
		return err
	}
	for name := range all {
		if !isInternalName(name) {
			err = errors.Join(err, a.manage(nil, "", "destroyQueue(java.lang.String,boolean,boolean)", name, true, true))
		}
	}
	var addresses []string
	err = errors.Join(err, a.manage(&addresses, "", "getAddressNames()"))
	for _, name := range addresses {
		if !isInternalName(name) {
			err = errors.Join(err, a.manage(nil, "", "deleteAddress(java.lang.String,boolean)", name, true))
		}
	}
	return err
}

// MessageCount returns the number of messages in all non-internal queues.
func (a *Artemis) MessageCount() (n int64, err error) {
	all, err := a.queues()
	for name, q := range all {
		if !isInternalName(name) {
			n += q.Messages
		}
	}
	return n, err
}

// Manage invokes an operation on a management bean. The bean name omits the broker's prefix; an
// empty name selects the broker itself. The result is decoded into into, unless that is nil.
func (a *Artemis) Manage(t testing.TB, into any, bean, operation string, arguments ...any) {
	t.Helper()
	if err := a.manage(into, bean, operation, arguments...); err != nil {
		t.Fatal(err)
	}
}

func (a *Artemis) manage(into any, bean, operation string, arguments ...any) error {
	if bean != "" {
		bean = "," + bean
	}
	body := map[string]any{"type": "exec", "mbean": `org.apache.activemq.artemis:broker="waybill"` + bean, "operation": operation, "arguments": arguments}
	if attribute, is := strings.CutPrefix(strings.TrimSuffix(operation, "()"), "get"); is && len(arguments) == 0 {
		body["type"], body["attribute"] = "read", attribute
	}
	var response struct {
		Status int
		Error  string
		Value  json.RawMessage
	}
	if err := doJSON(http.MethodPost, a.addresses[2]+"/console/jolokia/", body, &response); err != nil {
		return fmt.Errorf("call to Artemis %s%s: %w", operation, bean, err)
	}
	if response.Status != http.StatusOK {
		return fmt.Errorf("call to Artemis %s%s: %s", operation, bean, response.Error)
	}
	if into == nil {
		return nil
	}
	return json.Unmarshal(response.Value, into)
}

// DeliverScheduled makes the scheduled messages of a queue due now.
func (a *Artemis) DeliverScheduled(t testing.TB, queue string) {
	t.Helper()
	for _, m := range a.Scheduled(t, queue) {
		number, _ := m["messageID"].(float64)
		a.Manage(t, nil, a.bean(t, queue), "deliverScheduledMessage(long)", int64(number))
	}
}
