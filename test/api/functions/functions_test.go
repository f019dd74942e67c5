// Package functions_test calls the mesh's built-in functions with plain NATS requests and JSON
// bodies.
package functions_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// caller calls functions of a mesh.
type caller struct {
	t  testing.TB
	nc *nats.Conn
}

func newCaller(t testing.TB, m *harness.Mesh) caller {
	t.Helper()
	nc, err := nats.Connect(m.URL, nats.Timeout(harness.Timeout))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	return caller{t, nc}
}

// raw calls a function and returns the NATS reply.
func (c caller) raw(namespace, id, input string) (*nats.Msg, error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), harness.Timeout)
	defer cancel()
	return c.nc.RequestWithContext(ctx, "wb.v1.fn."+namespace+"."+id, []byte(input))
}

// call calls a function in the default namespace and returns its result. An error fails the test.
func (c caller) call(id, input string) string {
	c.t.Helper()
	reply, err := c.raw("default", id, input)
	if err != nil {
		c.t.Fatalf("%s: %v", id, err)
	}
	if e := protocol.ParseErrorBody(reply.Data); e != nil {
		c.t.Fatalf("%s(%s): %v", id, input, e)
	}
	return string(reply.Data)
}

// wantResult checks a function's result byte for byte.
func (c caller) wantResult(id, input, want string) {
	c.t.Helper()
	if got := c.call(id, input); got != want {
		c.t.Errorf("%s(%s)\n got %s\nwant %s", id, input, got, want)
	}
}

// wantError checks that a function rejects an input with code, in both the body and the headers.
func (c caller) wantError(namespace, id, input string, code protocol.Code) {
	c.t.Helper()
	reply, err := c.raw(namespace, id, input)
	if err != nil {
		c.t.Errorf("%s(%s): %v", id, input, err)
		return
	}
	var e protocol.Error
	if err := json.Unmarshal(reply.Data, &e); err != nil || e.Code != code || e.Message == "" ||
		!strings.HasPrefix(reply.Header.Get("Nats-Service-Error"), string(code)) ||
		reply.Header.Get("Nats-Service-Error-Code") != strconv.Itoa(code.Status()) {
		c.t.Errorf("%s(%s): %s with the headers %v, want %s", id, input, reply.Data, reply.Header, code)
	}
}

// observer starts a durable topic subscriber that allows one attempt per message and whose handler
// returns result().
func observer(t testing.TB, c *client.Client, topic, id string, result func() error) *client.Worker {
	t.Helper()
	w, err := c.Observe(t.Context(), topic, func(context.Context, *client.Delivery) error { return result() }, client.ObserverID(id), client.MaxRetries(1))
	if err != nil {
		t.Fatal(err)
	}
	return w
}

var errHandler = errors.New("there is no such customer")

func fails() error { return errHandler }

// awaitDeliveries waits until n reaches want.
func awaitDeliveries(t testing.TB, n *atomic.Int64, want int64) {
	t.Helper()
	harness.Await(t, fmt.Sprintf("%d deliveries", want), func() bool { return n.Load() >= want })
}

func publish(t testing.TB, c *client.Client, topic string, payloads ...string) (ids []string) {
	t.Helper()
	messages := make([]client.Message, len(payloads))
	for i, p := range payloads {
		messages[i] = client.Message{To: client.Topic(topic), Data: []byte(p)}
	}
	results, err := c.PublishMany(t.Context(), messages)
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range results {
		ids = append(ids, r.Receipt.MessageID)
	}
	return ids
}

// stats returns the statistics of a queue or topic.
func (c caller) stats(name string) (s wire.TopicStats) {
	c.t.Helper()
	if err := json.Unmarshal([]byte(c.call(clientwire.FunctionTopicStats, fmt.Sprintf(`{"topic":%q}`, name))), &s); err != nil {
		c.t.Fatal(err)
	}
	return s
}

func (c caller) awaitDead(name string, n int64) {
	c.t.Helper()
	harness.Await(c.t, fmt.Sprintf("%d dead letters of %s", n, name), func() bool {
		s := c.stats(name)
		return s.Dead == n && s.Depth == 0
	})
}

func (c caller) dead(input string) (all []wire.DLQMessage) {
	c.t.Helper()
	if err := json.Unmarshal([]byte(c.call(clientwire.FunctionDLQMessages, input)), &all); err != nil {
		c.t.Fatal(err)
	}
	return all
}

func TestFunctions_Builtins(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	for name, test := range map[string]func(*testing.T, *harness.Mesh, caller){
		"invalid input":                   invalidInput,
		"unknown names":                   unknownNames,
		"namespaces":                      namespaces,
		"dead letters of two subscribers": twoSubscribers,
		"pages":                           pagination,
		"large dead letters":              largeDeadLetters,
		"workers and functions":           workers,
		"feeds":                           feeds,
		"publishing":                      publishing,
		"jobs":                            jobs,
		"queue and topic with one name":   ambiguousName,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, m.For(t), newCaller(t, m))
		})
	}
}

func invalidInput(_ *testing.T, _ *harness.Mesh, c caller) {
	targets := []string{
		clientwire.FunctionRedrive, clientwire.FunctionRedriveMessage, clientwire.FunctionDiscardMessage,
		clientwire.FunctionTopicStats, clientwire.FunctionDLQMessages, clientwire.FunctionPublish,
	}
	for _, id := range targets {
		for _, input := range []string{`{}`, ``, `{"queue":"a","topic":"b"}`, `{"queue":"a","topick":"b"}`, `["a"]`, `"a"`, `{"queue":1}`, `{"queue":`, `{} {}`, `{"topic":"a","data":1} x`} {
			c.wantError("default", id, input, protocol.CodeInvalidArgs)
		}
		more := ""
		switch {
		case strings.HasSuffix(id, "_message"):
			more = `,"message_id":"x"`
		case id == clientwire.FunctionPublish:
			more = `,"data":1`
		}
		c.wantError("default", id, `{"topic":"a b"`+more+`}`, protocol.CodeInvalidName)
	}
	for id, input := range map[string]string{
		clientwire.FunctionRedriveMessage: `{"queue":"a"}`,
		clientwire.FunctionDLQMessages:    `{"queue":"a","limit":-1}`,
		clientwire.FunctionPublish:        `{"topic":"a"}`,
		clientwire.FunctionListTopics:     `{"all":true}`,
		clientwire.FunctionDLQTopics:      `{"include_empty":"yes"}`,
		clientwire.FunctionWorkersList:    `{"name":"a"}`,
	} {
		c.wantError("default", id, input, protocol.CodeInvalidArgs)
	}
	for _, input := range []string{
		``, `[]`, `{"queue":"default"}`, `{"queue":"default","function_id":1}`, `{"queue":"default","function_id":"f","topic":"a"}`,
		`{"queue":"default","function_id":"f"} x`, `{"queue":"default","function_id":"f"}{}`, "{\"queue\":\"default\",\"function_id\":\"f\",\"data\":\"\xff\"}",
	} {
		c.wantError("default", protocol.FunctionEnqueue, input, protocol.CodeInvalidArgs)
	}
	c.wantError("default", clientwire.FunctionPublish, `{"topic":"a","data":1} x`, protocol.CodeInvalidArgs)
	for _, id := range []string{clientwire.FunctionDefine, protocol.FunctionEnqueue, protocol.FunctionOnMessage} {
		c.wantError("default", protocol.FunctionEnqueue, `{"queue":"default","function_id":"`+id+`"}`, protocol.CodeForbidden)
	}
	for _, id := range []string{protocol.FunctionOnMessage, clientwire.FunctionOnEngineChange, clientwire.FeedFunctions, clientwire.FeedWorkers} {
		c.wantError("default", id, `{}`, protocol.CodeForbidden)
		c.wantError("ns1", id, `{}`, protocol.CodeForbidden)
	}
}

func unknownNames(_ *testing.T, _ *harness.Mesh, c caller) {
	for _, key := range []string{"queue", "topic"} {
		for _, name := range []string{"no.such", "no.such::observer:x", "/queue/none/such", "/topic/no.such", "/jobs/no.such"} {
			in := func(more string) string { return fmt.Sprintf(`{%q:%q%s}`, key, name, more) }
			c.wantResult(clientwire.FunctionTopicStats, in(""), `{"depth":0,"consumer_count":0,"dlq_depth":0,"config":null,"delivered":0,"failed":0}`)
			c.wantResult(clientwire.FunctionDLQMessages, in(""), `[]`)
			c.wantResult(clientwire.FunctionRedrive, in(""), fmt.Sprintf(`{"queue":%q,"redriven":0}`, name))
			for _, id := range []string{"nobody", "01a22903-c22f-72ef-812a-e20f3ee053c3"} {
				want := fmt.Sprintf(`{"queue":%q,"message_id":%q,"redriven":0}`, name, id)
				c.wantResult(clientwire.FunctionRedriveMessage, in(fmt.Sprintf(`,"message_id":%q`, id)), want)
				c.wantResult(clientwire.FunctionDiscardMessage, in(fmt.Sprintf(`,"message_id":%q`, id)), want)
			}
		}
	}
}

func namespaces(t *testing.T, _ *harness.Mesh, c caller) {
	reply, err := c.raw("ns1", clientwire.FunctionRedrive, `{"queue":"no.such"}`)
	if err != nil || string(reply.Data) != `{"queue":"no.such","redriven":0}` {
		t.Errorf("redrive in ns1: %s, %v", reply.Data, err)
	}
	for _, id := range clientwire.ProviderFunctions() {
		if _, err := c.raw("ns1", id, `{}`); !errors.Is(err, nats.ErrNoResponders) {
			t.Errorf("%s in ns1: %v", id, err)
		}
	}
}

// Two of a topic's three subscribers dead-letter a message. Counts, lists and redrives must agree
// and affect only those two.
func twoSubscribers(t *testing.T, m *harness.Mesh, c caller) {
	const topic = "orders.two"
	w := m.Connect()
	var succeeded, failures atomic.Int64
	observer(t, w, topic, "ok", func() error { succeeded.Add(1); return nil })
	observer(t, w, topic, "a", func() error { failures.Add(1); return errHandler })
	observer(t, w, topic, "b", fails)
	id := publish(t, w, topic, `{"order":7}`)[0]
	c.awaitDead(topic, 2)
	awaitDeliveries(t, &succeeded, 1)
	c.awaitDead(topic+"::observer:a", 1)
	c.awaitDead(topic+"::observer:ok", 0)
	if s := c.stats(topic); s.Consumers != 3 || s.Delivered != 3 || s.Failed != 2 {
		t.Errorf("%+v", s)
	}
	c.wantElement(clientwire.FunctionListTopics, `{}`, `{"name":"orders.two","broker_type":"builtin","subscriber_count":3}`)
	c.wantElement(clientwire.FunctionDLQTopics, `{}`, `{"topic":"orders.two","broker_type":"builtin","message_count":2}`)
	letters := c.dead(fmt.Sprintf(`{"queue":%q}`, topic))
	for _, l := range letters {
		if l.ID != id || string(l.Payload) != `{"order":7}` || l.Error != errHandler.Error() || l.Retries != 1 || l.Size != 11 || l.FailedAt < 1e12 {
			t.Errorf("%+v", l)
		}
	}
	if len(letters) != 2 {
		t.Fatalf("%d dead letters, want 2", len(letters))
	}

	c.wantResult(clientwire.FunctionRedriveMessage, fmt.Sprintf(`{"queue":"%s::observer:a","message_id":%q}`, topic, id),
		fmt.Sprintf(`{"queue":"%s::observer:a","message_id":%q,"redriven":1}`, topic, id))
	awaitDeliveries(t, &failures, 2)
	c.awaitDead(topic, 2)
	c.wantResult(clientwire.FunctionRedrive, fmt.Sprintf(`{"topic":%q}`, topic), fmt.Sprintf(`{"queue":%q,"redriven":2}`, topic))
	awaitDeliveries(t, &failures, 3)
	c.awaitDead(topic, 2)
	c.wantResult(clientwire.FunctionDiscardMessage, fmt.Sprintf(`{"topic":%q,"message_id":%q}`, topic, id),
		fmt.Sprintf(`{"queue":%q,"message_id":%q,"redriven":2}`, topic, id))
	c.awaitDead(topic, 0)
	if n := succeeded.Load(); n != 1 {
		t.Errorf("successful subscriber received the message %d times, want 1", n)
	}
	if got := c.call(clientwire.FunctionDLQTopics, `{}`); strings.Contains(got, topic) {
		t.Errorf("%s is still listed without dead letters: %s", topic, got)
	}
	c.wantElement(clientwire.FunctionDLQTopics, `{"include_empty":true}`, `{"topic":"orders.two","broker_type":"builtin","message_count":0}`)
}

// wantElement checks that a function returns an array that contains want.
func (c caller) wantElement(id, input, want string) {
	c.t.Helper()
	var all []json.RawMessage
	text := c.call(id, input)
	if err := json.Unmarshal([]byte(text), &all); err != nil {
		c.t.Fatalf("%s: %v in %s", id, err, text)
	}
	if !slices.ContainsFunc(all, func(one json.RawMessage) bool { return bytes.Equal(one, []byte(want)) }) {
		c.t.Errorf("%s has no %s: %s", id, want, text)
	}
}

func pagination(t *testing.T, m *harness.Mesh, c caller) {
	const topic, total = "orders.pages", 120
	w := m.Connect()
	observer(t, w, topic, "a", fails)
	payloads := make([]string, total)
	for i := range payloads {
		payloads[i] = strconv.Itoa(i)
	}
	want := publish(t, w, topic, payloads...)
	c.awaitDead(topic, total)
	var first []string
	for turn := range 3 {
		var got []string
		for offset := 0; ; offset += 50 {
			page := c.dead(fmt.Sprintf(`{"topic":%q,"offset":%d}`, topic, offset))
			for _, l := range page {
				got = append(got, l.ID)
			}
			if len(page) < 50 {
				break
			}
		}
		if turn == 0 {
			first = got
		}
		if !slices.Equal(first, got) {
			t.Fatal("listing changed the order of the dead letters")
		}
	}
	slices.Sort(first)
	slices.Sort(want)
	if !slices.Equal(first, want) {
		t.Errorf("pages list %d dead letters that differ from the %d published", len(first), total)
	}
}

// A reply that would exceed the NATS payload limit still lists every dead letter, with some
// payloads truncated.
func largeDeadLetters(t *testing.T, m *harness.Mesh, c caller) {
	const topic, total = "orders.large", 8
	w := m.Connect()
	observer(t, w, topic, "a", fails)
	big := `"` + strings.Repeat("x", 900<<10) + `"`
	publish(t, w, topic, slices.Repeat([]string{big}, total)...)
	publish(t, w, topic, "no JSON", "\xff\xfe")
	c.awaitDead(topic, total+2)
	letters := c.dead(fmt.Sprintf(`{"topic":%q}`, topic))
	if len(letters) != total+2 {
		t.Fatalf("%d dead letters", len(letters))
	}
	whole := 0
	for _, l := range letters {
		switch {
		case l.Size != len(big):
		case !l.Truncated && string(l.Payload) == big:
			whole++
		case !l.Truncated || string(l.Payload) != "null":
			t.Errorf("%d bytes of payload, truncated: %v", len(l.Payload), l.Truncated)
		}
	}
	if whole == 0 || whole == total {
		t.Errorf("%d of %d have their payload", whole, total)
	}
	c.wantResult(clientwire.FunctionRedrive, fmt.Sprintf(`{"topic":%q}`, topic), fmt.Sprintf(`{"queue":%q,"redriven":%d}`, topic, total+2))
	c.awaitDead(topic, total+2)
	for _, l := range c.dead(fmt.Sprintf(`{"topic":%q,"limit":1000}`, topic)) {
		switch l.Size {
		case 7:
			if string(l.Payload) != `"no JSON"` && !l.Truncated {
				t.Errorf("%s", l.Payload)
			}
		case 2:
			if string(l.Payload) != `"//4="` && !l.Truncated {
				t.Errorf("%s", l.Payload)
			}
		}
	}
}

func workers(t *testing.T, m *harness.Mesh, c caller) {
	w := m.Connect(client.Name("host/upper"), client.Namespace("texts"))
	f, err := w.Handle(t.Context(), "texts", "text::upper", func(context.Context, []byte) ([]byte, error) { return nil, nil })
	if err != nil {
		t.Fatal(err)
	}
	var list wire.WorkersList
	if err := json.Unmarshal([]byte(c.call(clientwire.FunctionWorkersList, `{}`)), &list); err != nil {
		t.Fatal(err)
	}
	have := map[string][]string{}
	for _, w := range list.Workers {
		have[w.Namespace+" "+w.Name] = w.Functions
		if w.Status != "connected" || w.Count != len(w.Functions) {
			t.Errorf("%+v", w)
		}
	}
	for name, functions := range map[string][]string{
		"default queue": clientwire.ProjectFunctions(), "texts queue": clientwire.ProjectFunctions(),
		"default queue-engine": clientwire.ProviderFunctions(), "texts host/upper": {"text::upper"},
	} {
		if !slices.Equal(have[name], functions) {
			t.Errorf("%s has %v, want %v", name, have[name], functions)
		}
	}
	c.wantResult(clientwire.FunctionFunctionsInfo, `{"function_id":"text::upper","namespace":"texts"}`,
		`{"function_id":"text::upper","namespace":"texts","worker_name":"host/upper","workers":["host/upper"]}`)
	c.wantResult(clientwire.FunctionFunctionsInfo, `{"function_id":"engine::workers::list"}`,
		`{"function_id":"engine::workers::list","namespace":"default","worker_name":"queue-engine","workers":["queue-engine"]}`)
	c.wantError("default", clientwire.FunctionFunctionsInfo, `{"function_id":"text::upper"}`, protocol.CodeFunctionNotFound)
	c.wantError("default", clientwire.FunctionFunctionsInfo, `{"function_id":""}`, protocol.CodeInvalidName)
	for _, id := range []string{clientwire.FunctionRedrive, protocol.FunctionOnMessage} {
		if _, err := w.Handle(t.Context(), "texts", id, func(context.Context, []byte) ([]byte, error) { return nil, nil }); protocol.CodeOf(err) != protocol.CodeForbidden {
			t.Errorf("serving %s: %v", id, err)
		}
	}
	if err := f.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	c.wantError("default", clientwire.FunctionFunctionsInfo, `{"function_id":"text::upper","namespace":"texts"}`, protocol.CodeFunctionNotFound)
}

// Change feeds report changes to the mesh's functions and workers. A worker subscribes to them as
// it does to topics, but they do not accept a topic argument.
func feeds(t *testing.T, m *harness.Mesh, c caller) {
	events := make(chan string, 256)
	for verb, reply := range map[string]string{"probe": "", "inflight": "{}"} {
		if _, err := c.nc.Subscribe("wb.v1.worker.feeds0000000000000000w."+verb, func(msg *nats.Msg) { _ = msg.Respond([]byte(reply)) }); err != nil {
			t.Fatal(err)
		}
	}
	subscribed := register(t, c, "feeds0000000000000000w",
		`{"ref":"f","function_id":"engine::on-functions-changed"},{"ref":"w","function_id":"engine::on-workers-changed","args":{"group":"watchers"}}`)
	var r clientwire.RegisterReply
	if err := json.Unmarshal(subscribed, &r); err != nil || len(r.Subscriptions) != 2 {
		t.Fatalf("%s", subscribed)
	}
	for _, s := range r.Subscriptions {
		if _, err := c.nc.Subscribe(s.Deliver, func(msg *nats.Msg) {
			events <- string(msg.Data)
			_ = msg.Respond(nil)
		}); err != nil {
			t.Fatal(err)
		}
	}
	joined := make(chan bool, 1)
	if _, err := m.Connect().Observe(t.Context(), wire.TopicWorkersChanged, func(_ context.Context, d *client.Delivery) error {
		if string(d.Data) == `{"change":"joined","worker":{"name":"host/fed","namespace":"fed"}}` {
			joined <- true
		}
		return nil
	}, client.ObserverID("a")); err != nil {
		t.Fatal(err)
	}
	w := m.Connect(client.Name("host/fed"), client.Namespace("fed"))
	if _, err := w.Handle(t.Context(), "fed", "text::fed", func(context.Context, []byte) ([]byte, error) { return nil, nil }); err != nil {
		t.Fatal(err)
	}
	wanted := map[string]bool{
		`{"worker":{"name":"host/fed","namespace":"fed"},"added":[{"namespace":"fed","id":"text::fed"}]}`:   true,
		`{"worker":{"name":"host/fed","namespace":"fed"},"removed":[{"namespace":"fed","id":"text::fed"}]}`: true,
		`{"change":"joined","worker":{"name":"host/fed","namespace":"fed"}}`:                                true,
		`{"change":"left","worker":{"name":"host/fed","namespace":"fed"}}`:                                  true,
	}
	w.Close(t.Context())
	for len(wanted) > 0 {
		delete(wanted, harness.Receive(t, fmt.Sprintf("one of %v", wanted), events))
	}
	harness.Receive(t, "the join event on the topic", joined)
	for spec, code := range map[string]protocol.Code{
		`{"ref":"a","function_id":"engine::on-workers-changed","args":{"topic":"x"}}`: protocol.CodeInvalidArgs,
		`{"ref":"a","function_id":"queue::on-engine-change"}`:                         protocol.CodeForbidden,
		`{"ref":"a","function_id":"no::such"}`:                                        protocol.CodeFunctionNotFound,
	} {
		if e := protocol.ParseErrorBody(register(t, c, "refused00000000000000w", spec)); e == nil || e.Code != code {
			t.Errorf("%s: %v", spec, e)
		}
	}
}

// register registers a worker with the given subscriptions and returns the reply body.
func register(t *testing.T, c caller, worker, subscriptions string) []byte {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()
	reply, err := c.nc.RequestWithContext(ctx, clientwire.SubjectRegister,
		fmt.Appendf(nil, `{"worker_id":%q,"name":"raw","revision":1,"subscriptions":[%s]}`, worker, subscriptions))
	if err != nil {
		t.Fatal(err)
	}
	return reply.Data
}

// Observers receive the data passed to the publish function unchanged.
func publishing(t *testing.T, m *harness.Mesh, c caller) {
	const topic = "orders.published"
	c.wantResult(clientwire.FunctionPublish, `{"topic":"orders.published","data":"nobody is there"}`, `null`)
	got := make(chan string, 8)
	_, err := m.Connect().Observe(t.Context(), topic, func(_ context.Context, d *client.Delivery) error {
		got <- string(d.Data) + d.Header("baggage")
		return nil
	}, client.ObserverID("a"))
	if err != nil {
		t.Fatal(err)
	}
	for _, data := range []string{`{"order": 7}`, `null`, `"text"`} {
		for _, key := range []string{"topic", "queue"} {
			c.wantResult(clientwire.FunctionPublish, fmt.Sprintf(`{%q:%q,"data":%s}`, key, topic, data), `null`)
			if d := harness.Receive(t, "the message", got); d != data {
				t.Errorf("published %s, delivered %s", data, d)
			}
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()
	for range 2 { // the second publish is a duplicate
		msg := &nats.Msg{Subject: "wb.v1.fn.ns1." + clientwire.FunctionPublish, Header: nats.Header{"Nats-Msg-Id": {"once"}, "baggage": {"a=b"}, "Waybill-Timeout-Ms": {"1000"}}}
		msg.Data = []byte(`{"topic":"/topic/orders.published","data":1}`)
		if reply, err := c.nc.RequestMsgWithContext(ctx, msg); err != nil || string(reply.Data) != "null" {
			t.Errorf("%s, %v", reply.Data, err)
		}
	}
	c.wantResult(clientwire.FunctionPublish, `{"topic":"orders.published","data":2}`, `null`)
	for _, want := range []string{"1a=b", "2"} {
		if d := harness.Receive(t, "the message", got); d != want {
			t.Errorf("got delivery %s, want %s", d, want)
		}
	}
}

// serveTasks serves task::do in a namespace and passes each job to do.
func serveTasks(t *testing.T, c *client.Client, namespace string, do func(d *client.Delivery) error) {
	t.Helper()
	_, err := c.Handle(t.Context(), namespace, "task::do", func(ctx context.Context, _ []byte) ([]byte, error) {
		d := client.JobFromContext(ctx)
		if d == nil {
			return nil, errors.New("called directly, not as a job")
		}
		return nil, do(d)
	})
	if err != nil {
		t.Fatal(err)
	}
}

func jobs(t *testing.T, m *harness.Mesh, c caller) {
	define := func(name, config string) string { return fmt.Sprintf(`{"queue":%q,"config":%s}`, name, config) }
	const config = `{"max_retries":3,"backoff_ms":1}`
	c.wantResult(clientwire.FunctionDefine, define("tasks", config), `{"queue":"tasks","changed":true}`)
	c.wantResult(clientwire.FunctionDefine, define("tasks", config), `{"queue":"tasks","changed":false}`)
	c.wantError("ns1", clientwire.FunctionDefine, define("tasks", `{"max_retrys":3}`), protocol.CodeInvalidArgs)
	c.wantError("default", clientwire.FunctionDefine, `{"queue":" tasks","config":{}}`, protocol.CodeInvalidArgs)
	c.wantError("default", clientwire.FunctionDefine, `{"name":"tasks"}`, protocol.CodeInvalidArgs)

	type job struct{ data, trace, baggage, receipt string }
	got := make(chan job, 8)
	serveTasks(t, m.Connect(), "app", func(d *client.Delivery) error {
		got <- job{string(d.Data), d.Header("traceparent"), d.Header("baggage"), d.Header("Waybill-Receipt")}
		if string(d.Data) == `"bad"` {
			return errHandler
		}
		return nil
	})
	const trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	c.wantResult(protocol.FunctionEnqueue, fmt.Sprintf(
		`{"queue":"tasks","function_id":"task::do","namespace":"app","data":{"n": 1},"messageReceiptId":"r1","traceparent":%q,"baggage":"a=b"}`, trace), `{"messageReceiptId":"r1"}`)
	if j := harness.Receive(t, "the job", got); j != (job{`{"n": 1}`, trace, "a=b", "r1"}) {
		t.Errorf("%+v", j)
	}
	c.wantResult(protocol.FunctionEnqueue, `{"queue":"tasks","function_id":"task::do","namespace":"app","data":"bad","messageReceiptId":"r2"}`, `{"messageReceiptId":"r2"}`)
	for turn := range 2 {
		for range 3 {
			harness.Receive(t, "an attempt", got)
		}
		c.awaitDead("tasks", 1)
		if letters := c.dead(`{"queue":"tasks"}`); len(letters) != 1 || string(letters[0].Payload) != `"bad"` || letters[0].Retries != 3 {
			t.Errorf("%+v", letters)
		}
		if turn == 0 {
			c.wantResult(clientwire.FunctionRedrive, `{"queue":"tasks"}`, `{"queue":"tasks","redriven":1}`)
		}
	}
	s := c.stats("tasks")
	if s.Config == nil || s.Config.MaxRetries != 3 || s.Config.QueueConcurrency != 10 || s.Consumers != 1 || s.Delivered != 7 || s.Failed != 6 {
		t.Errorf("%+v", s)
	}
	c.wantElement(clientwire.FunctionListTopics, `{}`, `{"name":"tasks","broker_type":"builtin","subscriber_count":1}`)
	c.wantElement(clientwire.FunctionListTopics, `{}`, `{"name":"default","broker_type":"builtin","subscriber_count":0}`)
	c.wantElement(clientwire.FunctionDLQTopics, `{}`, `{"topic":"tasks","broker_type":"builtin","message_count":1}`)
	c.wantError("default", protocol.FunctionEnqueue, `{"queue":"no.such","function_id":"task::do","data":1}`, protocol.CodeNotFound)
	c.wantError("default", protocol.FunctionEnqueue, `{"queue":"tasks","data":1}`, protocol.CodeInvalidArgs)
	c.wantError("default", protocol.FunctionEnqueue, `{"queue":"tasks","function_id":"task::do","prio":1}`, protocol.CodeInvalidArgs)
}

// When a named queue and a topic share a name, the bare name selects both. A prefixed name selects
// only one.
func ambiguousName(t *testing.T, m *harness.Mesh, c caller) {
	const name = "mixed"
	w := m.Connect()
	observer(t, w, name, "a", fails)
	serveTasks(t, w, "mixed", func(*client.Delivery) error { return errHandler })
	c.wantResult(clientwire.FunctionDefine, `{"queue":"mixed","config":{"max_retries":1}}`, `{"queue":"mixed","changed":true}`)
	publish(t, w, name, `"of the topic"`)
	c.wantResult(protocol.FunctionEnqueue, `{"queue":"mixed","function_id":"task::do","namespace":"mixed","data":"of the queue","messageReceiptId":"x"}`, `{"messageReceiptId":"x"}`)
	c.awaitDead(name, 2)
	for source, want := range map[string]string{"/jobs/mixed": `"of the queue"`, "/topic/mixed": `"of the topic"`, "mixed::observer:a": `"of the topic"`} {
		if letters := c.dead(fmt.Sprintf(`{"topic":%q}`, source)); len(letters) != 1 || string(letters[0].Payload) != want {
			t.Errorf("%s: %+v", source, letters)
		}
	}
	for offset, want := range []string{`"of the queue"`, `"of the topic"`} {
		if letters := c.dead(fmt.Sprintf(`{"queue":"mixed","offset":%d,"limit":1}`, offset)); len(letters) != 1 || string(letters[0].Payload) != want {
			t.Errorf("offset %d: %+v", offset, letters)
		}
	}
	c.wantResult(clientwire.FunctionRedrive, `{"queue":"mixed"}`, `{"queue":"mixed","redriven":2}`)
	c.awaitDead(name, 2)
	c.wantResult(clientwire.FunctionRedrive, `{"topic":"/jobs/mixed"}`, `{"queue":"/jobs/mixed","redriven":1}`)
	c.awaitDead(name, 2)
}
