package http_test

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

const api = "/api/v1"

const traceparent = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01"

func TestPublish_PreservesPayloadAndHeaders(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	received := deliveries(t, m, "e", "files.parse")
	for _, payload := range []string{"", "plain", "{\"not\": json", "\x00\xff\r\n\x00"} {
		ack := read[protocol.PublishAck](t, call(t, m.HTTP, "POST", api+"/queues/e/files.parse/messages", payload,
			"Waybill-Header-Colour", "blue", "Waybill-Header-X-Y", "ä", "Content-Type", "application/x-thing", "X-Correlation-Id", "c1",
			"Traceparent", traceparent, "Baggage", "a=b", "Waybill-Group", "g", "Waybill-Priority", "7", "X-Other", "not passed"), http.StatusOK)
		d := harness.Receive(t, "a delivery", received)
		if string(d.Data) != payload || d.ID != ack.MessageID || d.Group != "g" || d.Priority != 7 {
			t.Errorf("got %q of group %q, priority %d", d.Data, d.Group, d.Priority)
		}
		want := map[string]string{"colour": "blue", "x-y": "ä", "content-type": "application/x-thing", "x-correlation-id": "c1", "traceparent": traceparent, "baggage": "a=b"}
		got := d.Headers()
		if got["traceparent"] != traceparent { // the mesh may continue the trace with its own spans
			if !strings.HasPrefix(got["traceparent"], traceparent[:35]) {
				t.Errorf("the trace is %q", got["traceparent"])
			}
			want["traceparent"] = got["traceparent"]
		}
		if !maps.Equal(got, want) {
			t.Errorf("headers %v, want %v", got, want)
		}
		if ack.Durability != protocol.DurabilityFsync || ack.Listeners != 1 || ack.Broker == "" {
			t.Errorf("acknowledged with %+v", ack)
		}
	}
}

func TestPublish_DeduplicatesAndSchedules(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	publish := func(headers ...string) protocol.PublishAck {
		t.Helper()
		return read[protocol.PublishAck](t, call(t, m.HTTP, "POST", api+"/queues/e/r/messages", "x", headers...), http.StatusOK)
	}
	first, second := publish("Nats-Msg-Id", "one"), publish("Nats-Msg-Id", "one")
	if first.Duplicate || !second.Duplicate || first.MessageID != second.MessageID {
		t.Errorf("published twice: %+v, then %+v", first, second)
	}
	due := time.Now().Add(time.Hour).Truncate(time.Second).UTC()
	later := publish("Waybill-Deliver-At", due.Format(time.RFC3339))
	delayed := publish("Waybill-Delay-Ms", "7200000")
	var page wire.DelayedPage
	harness.Await(t, "both messages to be delayed", func() bool {
		page = read[wire.DelayedPage](t, call(t, m.HTTP, "GET", api+"/delayed?queue=e/r", ""), http.StatusOK)
		return len(page.Messages) == 2
	})
	publish("Waybill-Ttl-Ms", "1")
	publish("Waybill-Expires-At", "1970-01-01T00:00:01Z")
	read[struct{}](t, call(t, m.HTTP, "POST", api+"/messages", `{"messages":[{"execution":"e","route":"r","ttl_ms":1}]}`, "Content-Type", "application/json"), http.StatusOK)
	harness.Await(t, "three messages to expire", func() bool { return m.Queue("e", "r").Counters[wire.CountExpiredUnstarted] == 3 })
	if got := page.Messages[0]; got.MessageID != later.MessageID || !got.Due.Equal(due) || got.Reason != wire.DelayScheduled {
		t.Errorf("first due: %+v, want %s at %v", got, later.MessageID, due)
	}
	received := deliveries(t, m, "e", "r")
	if d := harness.Receive(t, "the undelayed message", received); d.ID != first.MessageID {
		t.Errorf("got message %s, want %s", d.ID, first.MessageID)
	}
	act := func(verb string, document map[string]any) int64 {
		t.Helper()
		return read[wire.DelayedOpReply](t, send(t, m.HTTP, "POST", api+"/delayed/"+verb, document), http.StatusOK).Count
	}
	if n := act("release", map[string]any{"message_id": delayed.MessageID}); n != 1 {
		t.Errorf("%d released", n)
	}
	if d := harness.Receive(t, "the released message", received); d.ID != delayed.MessageID || d.Attempt != 1 {
		t.Errorf("got message %s at attempt %d, want %s at attempt 1", d.ID, d.Attempt, delayed.MessageID)
	}
	if n := act("cancel", map[string]any{"execution": "e"}); n != 1 {
		t.Errorf("%d cancelled", n)
	}
}

func TestPublishBatch_ReportsEachResult(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	received := deliveries(t, m, "e", "r")
	out := read[struct {
		Results []struct {
			Ack   *protocol.PublishAck
			Error *protocol.Error
		}
		Failed int
	}](t, send(t, m.HTTP, "POST", api+"/messages", map[string]any{"messages": []map[string]any{
		{"execution": "e", "route": "r", "payload": "1", "headers": map[string]string{"Some-Case": "kept"}},
		{"execution": "e", "route": "no such route!"},
		{"topic": "t", "payload": "2"},
		{"topic": "t", "execution": "e", "route": "r"},
		{"execution": "e", "route": "r", "payload_base64": []byte{0xff, 0}},
		{"execution": "e", "route": "r", "headers": map[string]string{"Nats-X": "1"}},
		{"execution": "e", "route": "r", "dedup_id": "a\nb"},
	}}), http.StatusOK)
	if len(out.Results) != 7 || out.Failed != 4 {
		t.Fatalf("got %+v", out)
	}
	for i, code := range map[int]protocol.Code{1: protocol.CodeInvalidName, 3: protocol.CodeInvalidArgs, 5: protocol.CodeReservedHeader, 6: protocol.CodeInvalidArgs} {
		if r := out.Results[i]; r.Ack != nil || r.Error == nil || r.Error.Code != code {
			t.Errorf("message %d: %+v, want %s", i, r, code)
		}
	}
	one, two := harness.Receive(t, "the first", received), harness.Receive(t, "the second", received)
	if string(one.Data)+string(two.Data) != "1\xff\x00" && string(two.Data)+string(one.Data) != "1\xff\x00" {
		t.Errorf("got %q and %q", one.Data, two.Data)
	}
	if one.Header("Some-Case")+two.Header("Some-Case") != "kept" {
		t.Error("the header lost its case")
	}
	if ack := out.Results[2].Ack; ack == nil || ack.Listeners != 0 {
		t.Errorf("a topic without subscribers: %+v", ack)
	}
}

// createDeadLetters dead-letters n messages of a route and returns their ids. After heal is called,
// the worker acknowledges messages.
func createDeadLetters(t *testing.T, m *harness.Mesh, execution, route string, n int) (ids []string, heal func()) {
	t.Helper()
	healed := make(chan struct{})
	_, err := m.Connect().Work(t.Context(), execution, route, func(context.Context, *client.Delivery) error {
		select {
		case <-healed:
			return nil
		default:
			return client.Reject(errors.New("no"))
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	for i := range n {
		ack := read[protocol.PublishAck](t, call(t, m.HTTP, "POST", fmt.Sprintf("%s/queues/%s/%s/messages", api, execution, route), strconv.Itoa(i)), http.StatusOK)
		ids = append(ids, ack.MessageID)
	}
	harness.Await(t, "all messages to be dead-lettered", func() bool { return listDeadLetters(t, m, "?queue="+execution+"/"+route).Total == int64(n) })
	return ids, func() { close(healed) }
}

func listDeadLetters(t *testing.T, m *harness.Mesh, query string) wire.DLQPage {
	t.Helper()
	return read[wire.DLQPage](t, call(t, m.HTTP, "GET", api+"/dead-letters"+query, ""), http.StatusOK)
}

func TestDeadLetters_ListRedriveAndDiscard(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	ids, heal := createDeadLetters(t, m, "e", "r", 5)
	_, _ = createDeadLetters(t, m, "other", "r", 1)
	page := listDeadLetters(t, m, "?queue=e/r&offset=1&limit=2")
	if page.Total != 5 || len(page.DeadLetters) != 2 || page.DeadLetters[0].MessageID != ids[1] || page.DeadLetters[0].Reason != protocol.ReasonRejected {
		t.Errorf("a page: %+v", page)
	}
	letter := read[protocol.DeadLetter](t, call(t, m.HTTP, "GET", api+"/dead-letters/"+ids[0], ""), http.StatusOK)
	if string(letter.Payload) != "0" || letter.Error != "no" {
		t.Errorf("shown: %+v", letter)
	}
	causes := read[wire.DLQCausesReply](t, call(t, m.HTTP, "GET", api+"/dead-letters/causes?execution=e", ""), http.StatusOK)
	if len(causes.Causes) != 1 || causes.Causes[0].ID != letter.Cause || causes.Causes[0].Count != 5 {
		t.Errorf("got the causes %+v, want %s with 5 dead letters", causes, letter.Cause)
	}
	exported := call(t, m.HTTP, "GET", api+"/dead-letters/export?message_ids="+ids[0], "")
	if got := read[protocol.DeadLetter](t, exported, http.StatusOK); fmt.Sprint(got) != fmt.Sprint(letter) {
		t.Errorf("exported %+v, want %+v", got, letter)
	}
	wantProblem(t, call(t, m.HTTP, "GET", api+"/dead-letters/export?execution=typo", ""), http.StatusNotFound, protocol.CodeNotFound)
	wantProblem(t, call(t, m.HTTP, "GET", api+"/dead-letters/01900000-0000-7000-8000-000000000000", ""), http.StatusNotFound, protocol.CodeNotFound)
	act := func(verb string, document map[string]any) response {
		t.Helper()
		return send(t, m.HTTP, "POST", api+"/dead-letters/"+verb, document)
	}
	for _, unsafe := range []map[string]any{
		{}, {"all": false}, {"all": true, "queue": "e/r"}, {"message_id": ids[0], "topic": "t"}, {"queue": ""}, {"queue": "*"}, {"topic": "x y"},
	} {
		for _, verb := range []string{"redrive", "discard"} {
			if a := act(verb, unsafe); a.status != http.StatusBadRequest {
				t.Errorf("%s of %v: %d %s", verb, unsafe, a.status, a.body)
			}
		}
	}
	if n := listDeadLetters(t, m, "").Total; n != 6 {
		t.Errorf("got %d dead letters after the rejected requests, want 6", n)
	}
	if n := read[wire.DLQOpReply](t, act("discard", map[string]any{"message_id": ids[0]}), http.StatusOK).Count; n != 1 {
		t.Errorf("%d discarded", n)
	}
	heal()
	if n := read[wire.DLQOpReply](t, act("redrive", map[string]any{"queue": "/queue/e/r"}), http.StatusOK).Count; n != 4 {
		t.Errorf("%d redriven", n)
	}
	harness.Await(t, "the redriven messages to be handled", func() bool {
		q := m.Queue("e", "r")
		return q.Counters[wire.CountAcknowledged] == 4 && q.Dead == 0
	})
	if page := listDeadLetters(t, m, ""); page.Total != 1 || page.DeadLetters[0].Queue != "/queue/other/r" {
		t.Errorf("left: %+v", page)
	}
	if n := read[wire.DLQOpReply](t, act("discard", map[string]any{"all": true}), http.StatusOK).Count; n != 1 {
		t.Errorf("%d discarded", n)
	}
}

func TestLists_Paginate(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	var want []string
	for i := range 7 {
		execution := fmt.Sprintf("run-%d", i)
		read[protocol.PublishAck](t, call(t, m.HTTP, "POST", api+"/queues/"+execution+"/r/messages", "x"), http.StatusOK)
		if i < 2 { // delayed messages are counted by the retry service
			read[protocol.PublishAck](t, call(t, m.HTTP, "POST", api+"/queues/"+execution+"/r/messages", "x", "Waybill-Delay-Ms", "3600000"), http.StatusOK)
		}
		want = append(want, "/queue/"+execution+"/r")
	}
	harness.Await(t, "the delayed messages to be counted", func() bool { return m.Queue("run-0", "r").Delayed == 1 && m.Queue("run-1", "r").Delayed == 1 })
	var got []string
	for after := ""; ; {
		page := read[admin.QueuePage](t, call(t, m.HTTP, "GET", api+"/queues?limit=3&after="+after, ""), http.StatusOK)
		if len(page.Queues) > 3 {
			t.Fatalf("%d on a page of 3", len(page.Queues))
		}
		for _, q := range page.Queues {
			got = append(got, q.Queue)
			after = q.Queue
			if waits := int64(1); (q.Execution == "run-0" || q.Execution == "run-1") != (q.Delayed == waits) || q.Ready != 1 {
				t.Errorf("%+v", q)
			}
		}
		if !page.More {
			break
		}
	}
	if strings.Join(got, " ") != strings.Join(want, " ") {
		t.Errorf("got %v, want %v", got, want)
	}
	var executions []string
	for after := ""; ; {
		page := read[admin.ExecutionPage](t, call(t, m.HTTP, "GET", api+"/executions?limit=2&after="+after, ""), http.StatusOK)
		for _, e := range page.Executions {
			executions = append(executions, e.Execution)
			after = e.Execution
		}
		if !page.More {
			break
		}
	}
	if len(executions) != 7 || executions[6] != "run-6" {
		t.Errorf("executions %v", executions)
	}
	for _, bad := range []string{"queues?limit=0", "queues?limit=1001", "delayed?limit=-1", "dead-letters?offset=-1", "queues?queue=x::y", "queues?nonsense=1", "dead-letters?queue=a/b&topic=c"} {
		wantProblem(t, call(t, m.HTTP, "GET", api+"/"+bad, ""), http.StatusBadRequest, protocol.CodeInvalidArgs)
	}
}

func TestStatus_ListsWorkersStatsAndReadiness(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	deliveries(t, m, "e", "r")
	subscriptions := read[wire.SubscriptionsPage](t, call(t, m.HTTP, "GET", api+"/subscriptions?execution=e", ""), http.StatusOK)
	workers := read[wire.WorkersPage](t, call(t, m.HTTP, "GET", api+"/workers", ""), http.StatusOK)
	if len(subscriptions.Subscriptions) != 1 || subscriptions.Subscriptions[0].Route != "r" || len(workers.Workers) != 1 {
		t.Errorf("%+v of %+v", subscriptions, workers)
	}
	stats := read[struct{ Services []wire.Stats }](t, call(t, m.HTTP, "GET", api+"/stats", ""), http.StatusOK)
	ready := read[struct {
		Ready    bool
		Services []wire.Ready
	}](t, call(t, m.HTTP, "GET", api+"/ready", ""), http.StatusOK)
	if len(stats.Services) != 5 || !ready.Ready || len(ready.Services) != 5 {
		t.Errorf("stats %+v, ready %+v", stats, ready)
	}
}

func TestFunction_Call(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	_, err := m.Connect().Handle(t.Context(), "default", "shout", func(_ context.Context, input []byte) ([]byte, error) {
		if len(input) == 0 {
			return nil, errors.New("nothing to shout")
		}
		return append([]byte("\x00"), strings.ToUpper(string(input))...), nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if a := call(t, m.HTTP, "POST", api+"/functions/default/shout", "hey"); a.status != http.StatusOK || string(a.body) != "\x00HEY" {
		t.Errorf("called: %d %q", a.status, a.body)
	}
	page := read[wire.FunctionsPage](t, call(t, m.HTTP, "GET", api+"/functions?namespace=default", ""), http.StatusOK)
	if !slices.ContainsFunc(page.Functions, func(f wire.FunctionInfo) bool { return f.ID == "shout" }) {
		t.Errorf("listed: %+v", page)
	}
	wantProblem(t, call(t, m.HTTP, "POST", api+"/functions/default/shout", ""), http.StatusBadGateway, protocol.CodeFunctionFailed)
	wantProblem(t, call(t, m.HTTP, "POST", api+"/functions/default/nobody", ""), http.StatusNotFound, protocol.CodeFunctionNotFound)
}

// Many clients send the whole request before they read the response.
func TestOversizedBody_GetsResponseAfterUpload(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, m.HTTP+api+"/queues/e/r/messages", strings.NewReader(strings.Repeat("x", 48<<20)))
	if err != nil {
		t.Fatal(err)
	}
	conn, err := net.Dial("tcp", request.Host)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if err := request.Write(conn); err != nil {
		t.Fatal(err)
	}
	if status, err := bufio.NewReader(conn).ReadString('\n'); !strings.Contains(status, " 413 ") {
		t.Errorf("got the status line %q (%v), want 413", status, err)
	}
}

func TestErrors_AreProblemDetailsWithCode(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	const publish = api + "/queues/e/r/messages"
	for name, refused := range map[string]struct {
		a      response
		status int
		code   protocol.Code
	}{
		"no such path":                       {call(t, m.HTTP, "GET", api+"/nonsense", ""), 404, protocol.CodeNotFound},
		"unclean path":                       {call(t, m.HTTP, "GET", api+"//queues", ""), 404, protocol.CodeNotFound},
		"no such method":                     {call(t, m.HTTP, "DELETE", api+"/queues", ""), 405, protocol.CodeInvalidArgs},
		"outside":                            {call(t, m.HTTP, "POST", "/healthz", ""), 405, protocol.CodeInvalidArgs},
		"name":                               {call(t, m.HTTP, "POST", api+"/queues/e/r%2A/messages", ""), 400, protocol.CodeInvalidName},
		"wildcard":                           {call(t, m.HTTP, "POST", api+"/queues/*/r/messages", ""), 400, protocol.CodeInvalidName},
		"token":                              {call(t, m.HTTP, "POST", api+"/topics/a..b/messages", ""), 400, protocol.CodeInvalidName},
		"reserved":                           {call(t, m.HTTP, "POST", publish, "x", "Waybill-Header-X-Delivery-Attempt", "1"), 400, protocol.CodeReservedHeader},
		"twice":                              {call(t, m.HTTP, "POST", publish, "x", "Waybill-Header-A", "1", "Waybill-Header-A", "2"), 400, protocol.CodeInvalidArgs},
		"dedup id twice":                     {call(t, m.HTTP, "POST", publish, "x", "Nats-Msg-Id", "1", "nats-msg-id", "2"), 400, protocol.CodeInvalidArgs},
		"delay twice":                        {call(t, m.HTTP, "POST", publish, "x", "Waybill-Delay-Ms", "1", "Waybill-Delay-Ms", "1"), 400, protocol.CodeInvalidArgs},
		"group twice":                        {call(t, m.HTTP, "POST", api+"/topics/t/messages", "x", "Waybill-Group", "a", "Waybill-Group", "b"), 400, protocol.CodeInvalidArgs},
		"dedup id empty":                     {call(t, m.HTTP, "POST", publish, "x", "Nats-Msg-Id", ""), 400, protocol.CodeInvalidArgs},
		"group empty":                        {call(t, m.HTTP, "POST", publish, "x", "Waybill-Group", ""), 400, protocol.CodeInvalidArgs},
		"time empty":                         {call(t, m.HTTP, "POST", publish, "x", "Waybill-Deliver-At", ""), 400, protocol.CodeInvalidArgs},
		"empty in a batch":                   {send(t, m.HTTP, "POST", api+"/messages", map[string]any{"messages": []any{map[string]any{"topic": "t", "dedup_id": ""}}}), 400, protocol.CodeInvalidArgs},
		"content type twice":                 {call(t, m.HTTP, "POST", publish, "x", "Content-Type", "a/b", "Content-Type", "c/d"), 400, protocol.CodeInvalidArgs},
		"diagnosis":                          {call(t, m.HTTP, "POST", api+"/queues/waybill-diagnosis-mine/r/messages", "x"), 400, protocol.CodeInvalidName},
		"diagnosis topic":                    {call(t, m.HTTP, "POST", api+"/topics/waybill-diagnosis-mine.a/messages", "x"), 400, protocol.CodeInvalidName},
		"diagnosis webhook":                  {send(t, m.HTTP, "POST", api+"/webhooks", document{"name": "w", "url": "http://127.0.0.1:1", "execution": "waybill-diagnosis-mine", "route": "r"}), 400, protocol.CodeInvalidName},
		"delay":                              {call(t, m.HTTP, "POST", publish, "x", "Waybill-Delay-Ms", "-1"), 400, protocol.CodeInvalidArgs},
		"delay far away":                     {call(t, m.HTTP, "POST", publish, "x", "Waybill-Delay-Ms", "9223372036854775807"), 400, protocol.CodeInvalidArgs},
		"both schedules":                     {call(t, m.HTTP, "POST", publish, "x", "Waybill-Delay-Ms", "1", "Waybill-Deliver-At", "2030-01-01T00:00:00Z"), 400, protocol.CodeInvalidArgs},
		"no time":                            {call(t, m.HTTP, "POST", publish, "x", "Waybill-Deliver-At", "tomorrow"), 400, protocol.CodeInvalidArgs},
		"priority":                           {call(t, m.HTTP, "POST", publish, "x", "Waybill-Priority", "256"), 400, protocol.CodeInvalidArgs},
		"large":                              {call(t, m.HTTP, "POST", publish, strings.Repeat("x", protocol.DefaultMaxPayload+1)), 413, protocol.CodePayloadTooLarge},
		"very large":                         {call(t, m.HTTP, "POST", publish, strings.Repeat("x", 9<<20)), 413, protocol.CodePayloadTooLarge},
		"no JSON":                            {call(t, m.HTTP, "POST", api+"/dead-letters/redrive", "{", "Content-Type", "application/json"), 400, protocol.CodeInvalidArgs},
		"no document":                        {call(t, m.HTTP, "POST", api+"/dead-letters/redrive", "", "Content-Type", "application/json"), 400, protocol.CodeInvalidArgs},
		"another type":                       {call(t, m.HTTP, "POST", api+"/dead-letters/redrive", "all: true", "Content-Type", "text/yaml"), 400, protocol.CodeInvalidArgs},
		"unknown field":                      {send(t, m.HTTP, "POST", api+"/messages", map[string]any{"messages": []any{map[string]any{"rout": "r"}}}), 400, protocol.CodeInvalidArgs},
		"too many":                           {send(t, m.HTTP, "POST", api+"/messages", map[string]any{"messages": make([]map[string]any, 1001)}), 400, protocol.CodeInvalidArgs},
		"queues with a bad execution":        {call(t, m.HTTP, "GET", api+"/queues?execution=a%20b", ""), 400, protocol.CodeInvalidName},
		"delayed with a bad execution":       {call(t, m.HTTP, "GET", api+"/delayed?execution=a%2Fb", ""), 400, protocol.CodeInvalidName},
		"subscriptions with a bad execution": {call(t, m.HTTP, "GET", api+"/subscriptions?execution=*", ""), 400, protocol.CodeInvalidName},
		"another host":                       {call(t, m.HTTP, "GET", api+"/queues", "", "Host", "evil.example"), 403, protocol.CodeForbidden},
		"another origin":                     {call(t, m.HTTP, "POST", publish, "x", "Origin", "http://evil.example"), 403, protocol.CodeForbidden},
		"null origin":                        {call(t, m.HTTP, "POST", publish, "x", "Origin", "null"), 403, protocol.CodeForbidden},
		"another site":                       {call(t, m.HTTP, "POST", publish, "x", "Sec-Fetch-Site", "cross-site"), 403, protocol.CodeForbidden},
		"another port":                       {call(t, m.HTTP, "POST", publish, "x", "Sec-Fetch-Site", "same-site"), 403, protocol.CodeForbidden},
		"removed cross-site":                 {call(t, m.HTTP, "DELETE", api+"/webhooks/w", "", "Sec-Fetch-Site", "cross-site"), 403, protocol.CodeForbidden},
	} {
		if !wantProblem(t, refused.a, refused.status, refused.code) {
			t.Errorf("case failed: %s", name)
		}
	}
	if q := m.Queues(""); len(q) != 0 {
		t.Errorf("something was stored: %v", q)
	}
	read[protocol.PublishAck](t, call(t, m.HTTP, "POST", publish, "x", "Origin", m.HTTP, "Sec-Fetch-Site", "same-origin"), http.StatusOK)
	if a := call(t, m.HTTP, "OPTIONS", publish, "", "Origin", "http://evil.example", "Access-Control-Request-Method", "POST"); a.status != http.StatusNoContent ||
		a.header.Get("Allow") != "POST" || a.header.Get("Access-Control-Allow-Origin") != "" {
		t.Errorf("OPTIONS: %d %v", a.status, a.header)
	}
	if a := call(t, m.HTTP, "HEAD", api+"/queues", ""); a.status != http.StatusOK || len(a.body) != 0 {
		t.Errorf("HEAD: %d %q", a.status, a.body)
	}
}

func TestAPIDocs_AreServed(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	described := read[struct {
		OpenAPI string
		Paths   map[string]map[string]struct {
			OperationID string
			Summary     string
		}
	}](t, call(t, m.HTTP, "GET", "/openapi.json", ""), http.StatusOK)
	if !strings.HasPrefix(described.OpenAPI, "3.1") || described.Paths[api+"/queues/{execution}/{route}/messages"]["post"].OperationID != "publish-to-queue" {
		t.Errorf("OpenAPI %s with %d paths", described.OpenAPI, len(described.Paths))
	}
	for path, operations := range described.Paths {
		for method, o := range operations {
			if o.OperationID == "" || o.Summary == "" {
				t.Errorf("%s %s is not described", method, path)
			}
		}
	}
	if a := call(t, m.HTTP, "GET", "/openapi.yaml", ""); a.status != http.StatusOK || !strings.Contains(string(a.body), "publish-to-queue") {
		t.Errorf("as YAML: %d", a.status)
	}
	docs := call(t, m.HTTP, "GET", "/docs/", "")
	if docs.status != http.StatusOK || strings.Contains(string(docs.body), "//cdn") || strings.Contains(string(docs.body), "unpkg") {
		t.Errorf("docs page: status %d\n%s", docs.status, docs.body)
	}
	for _, part := range []string{"swagger-ui.css", "swagger-ui-bundle.js"} {
		if a := call(t, m.HTTP, "GET", "/docs/"+part, ""); a.status != http.StatusOK || len(a.body) == 0 || !strings.Contains(string(docs.body), part) {
			t.Errorf("%s is not served here: %d", part, a.status)
		}
	}
	if !json.Valid(call(t, m.HTTP, "GET", "/openapi.json", "").body) {
		t.Error("no JSON")
	}
}

func TestDeadLetters_SelectByExecution(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	_, _ = createDeadLetters(t, m, "prod", "emails", 2)
	_, _ = createDeadLetters(t, m, "other", "emails", 1)
	if got := listDeadLetters(t, m, "?execution=prod").Total; got != 2 {
		t.Errorf("got %d dead letters, want 2", got)
	}
	for _, a := range []response{
		call(t, m.HTTP, "GET", api+"/dead-letters?queue=prod", ""),
		call(t, m.HTTP, "GET", api+"/delayed?execution=prdo", ""),
		send(t, m.HTTP, "POST", api+"/dead-letters/redrive", document{"topic": "prod"}),
	} {
		if a.status != http.StatusNotFound || !strings.Contains(string(a.body), "did you mean execution prod") {
			t.Errorf("got %d %s, want 404 with a suggestion", a.status, a.body)
		}
	}
	discarded := send(t, m.HTTP, "POST", api+"/dead-letters/discard", document{"execution": "prod"})
	if got := read[wire.DLQOpReply](t, discarded, http.StatusOK).Count; got != 2 {
		t.Errorf("discarded %d dead letters, want 2", got)
	}
}
