package clientwire_test

import (
	"encoding/json"
	"testing"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestCanonicalizeOptions_RewritesOnlyValidText(t *testing.T) {
	t.Parallel()
	const given = `{"type":"FIFO","group_field":"User","serial":"no","delay_ms":"0s","timeout_ms":"1m","result_max_bytes":"256MiB",` +
		`"rate_limit":"10/s","group_rate_limit":"100/60s","retention":"7d","backoff_ms":"soon","max_retries":null,"typo":"X"}`
	const want = `{"backoff_ms":"soon","delay_ms":0,"group_field":"User","group_rate_limit":"100/60s","max_retries":null,"rate_limit":"10/1s",` +
		`"result_max_bytes":268435456,"retention":"168h0m0s","serial":false,"timeout_ms":60000,"type":"fifo","typo":"X"}`
	var options map[string]json.RawMessage
	if err := json.Unmarshal([]byte(given), &options); err != nil {
		t.Fatal(err)
	}
	clientwire.CanonicalizeOptions(options)
	if got, err := json.Marshal(options); string(got) != want {
		t.Errorf("got %s, %v, want %s", got, err, want)
	}
}

func TestCanonicalHeader_RewritesOnlyTypedHeaders(t *testing.T) {
	t.Parallel()
	for _, c := range [][3]string{
		{"waybill-delay-ms", "5s", "5000"},
		{"Waybill-Priority", "010", "10"},
		{"Waybill-Expires-At", "2030-03-04 12:00+01:00", "2030-03-04T12:00:00+01:00"},
		{"Waybill-Expires-At", "1898856000", "1898856000"},
		{"Waybill-Group", "010", "010"},
		{"x-delay-ms", "5s", "5s"},
	} {
		if got := clientwire.CanonicalHeader(c[0], c[1]); got != c[2] {
			t.Errorf("%s %q: got %q, want %q", c[0], c[1], got, c[2])
		}
	}
}
