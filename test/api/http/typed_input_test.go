package http_test

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/test/harness"
)

func TestInput_AcceptsTypedFormsAndRefusesWhatItWouldIgnore(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	const publish, batch, bom = "POST /queues/e/r/messages", "POST /messages", "\uFEFF"
	soon := time.Now().Add(time.Hour).UTC()
	seconds, spaced := strconv.FormatInt(soon.Unix(), 10), soon.Format("2006-01-02 15:04:05-07:00")
	for _, c := range []struct {
		request, body string
		headers       []string
		status        int
		want          string
	}{
		{publish, "x", []string{"Waybill-Expires-At", seconds}, 400, "Unix seconds"},
		{publish, "x", []string{"Waybill-Deliver-At", seconds}, 400, "Unix seconds"},
		{publish, "x", []string{"Waybill-Delay", "5000"}, 400, "Waybill-Delay-Ms"},
		{publish, "x", []string{"Content-Encoding", "gzip"}, 415, "uncompressed"},
		{batch, `{"messages": [{"topic": "t"}]}`, []string{"Waybill-Delay-Ms", "5000"}, 400, "unknown header"},
		{batch, `{"messages": [{"topic": "t", "expires_at": ` + seconds + `}]}`, nil, 400, "Unix seconds"},
		{batch, `{"messages": [{"topic": "t", "delay_ms": "1M"}]}`, nil, 400, "months"},
		{batch, `{"messages": [{"topic": "t", "delay_ms": "1s"`, nil, 400, "INVALID_ARGS"},
		{"GET /dead-letters/causes?since=2030-03-04T12:00:00+01:00", "", nil, 400, "%2B"},
		{"GET /queues?execution=e", "", nil, 200, `"queues":[]`}, // nothing was stored

		{publish, "x", []string{"Waybill-Delay-Ms", "1h", "Waybill-Priority", "010", "Content-Encoding", "identity"}, 200, "message_id"},
		{publish, "x", []string{"Waybill-Deliver-At", spaced, "Waybill-Ttl-Ms", "7d"}, 200, "message_id"},
		{"POST /topics/t/messages", "x", []string{"Waybill-Webhook", "forward", "Waybill-Attempt", "1"}, 200, "message_id"},
		{batch, bom + `{"messages": [{"execution": "e", "route": "r", "deliver_at": "` + spaced + `", "ttl_ms": "1d"}]}`, nil, 200, `"failed":0`},
		{batch, `{"messages": [{"execution": "e", "route": "r", "payload": "1s", "headers": {"delay_ms": "1s"}}]}`, nil, 200, `"failed":0`},
		{"GET /messages?queue=e/r&state=READY&payloads=yes&limit=1,000", "", nil, 200, `"delay_ms":["1s"]`},
		{"GET /dead-letters/causes?since=7d", "", nil, 200, "causes"},
		{"PUT /job-queues/q", bom + `{"type": "FIFO", "serial": true, "rate_limit": "10/s", "timeout_ms": "1m"}`, nil, 200, `"changed":true`},
		{"PUT /job-queues/q", `{"type": "fifo", "serial": true, "rate_limit": "10/1s", "timeout_ms": 60000}`, nil, 200, `"changed":false`},
	} {
		method, path, _ := strings.Cut(c.request, " ")
		got := call(t, m.HTTP, method, api+path, c.body, c.headers...)
		if got.status != c.status || !strings.Contains(string(got.body), c.want) {
			t.Errorf("%s %v %s: got %d %s, want %d with %q", c.request, c.headers, c.body, got.status, got.body, c.status, c.want)
		}
	}
}
