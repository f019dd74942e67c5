package triage

import (
	"fmt"
	"strings"
	"testing"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
)

func TestNormalize_ReplacesVariableParts(t *testing.T) {
	for text, want := range map[string]string{
		"": "",
		"order 0199c3a2-abcd-7def-8a01-0123456789ab not found": "order <*> not found",
		"order 404 not found":                                        "order <*> not found",
		"no row with id: 503":                                        "no row with id: <*>",
		"expired at 2026-12-26T09:28:19.123+02:00, sorry":            "expired at <*>, sorry",
		"retry after Sat, 26 Dec 2026 09:28:19 GMT":                  "retry after <*> GMT",
		"dial tcp 10.0.3.17:5432: connect: connection refused":       "dial tcp <*>: connect: connection refused",
		"dial tcp [2001:db8::abcd:1]:443: i/o timeout":               "dial tcp [<*>]:<*>: i/o timeout",
		"timed out after 1m30.5s (limit 250µs)":                      "timed out after <*> (limit <*>)",
		"panic at 0xc000123abc in deadbeef":                          "panic at <*> in <*>",
		"charge ch_3MqLiJLkdIwHu7ix of cus_NffrFeUfNVzHib declined":  "charge ch_<*> of cus_<*> declined",
		"mailbox first.last+tag@example.co.uk is full.":              "mailbox <*> is full.",
		"GET https://api.example.com/v2/orders/503?page=7 timed out": "GET https://api.example.com/v2/orders/<*>?page=<*> timed out",
		"x509: invalid utf8 in S3 object of user42":                  "x509: invalid utf8 in S3 object of <*>",
		"java.lang.NullPointerException\n\tat A.run(A.java:17)":      "java.lang.NullPointerException at A.run(A.java:<*>)",
		"error: 10.0.0.1 sent 1,234 bytes":                           "error: <*> sent <*> bytes",
		"\x1b[2J bad \xff 注文 17":                                     "[<*> bad \uFFFD 注文 <*>",
	} {
		if got := Normalize(text); got != want {
			t.Errorf("Normalize(%q) = %q, want %q", text, got, want)
		}
	}
}

func TestNormalize_KeepsStatusCodes(t *testing.T) {
	for _, format := range []string{
		"HTTP %d", "http status %d from 10.0.0.1", "HTTP/1.1 %d", "%d", "%d from billing", "upstream returned %d", "POST /orders/17: %d",
		`{"statusCode":%d}`, "status_code=%d", "request 17 failed (%d)", "stripe %d error", "exit status %d", "Error %d: duplicate entry",
		"SQLSTATE %dP1", "failed with %d", "webhook responded with %d after 3s", "HTTP%d", "request 9f8e7d6c: %d", "status: %d.",
	} {
		if a, b := Normalize(fmt.Sprintf(format, 429)), Normalize(fmt.Sprintf(format, 503)); a == b {
			t.Errorf("%q has the pattern %q for both 429 and 503, want two patterns", format, a)
		}
	}
	if got, want := Normalize("billing 503 Service Unavailable"), "billing 503 Service Unavailable"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestNormalize_GivesRandomValuesOnePattern(t *testing.T) {
	patterns, random := map[string]bool{}, testseed.Random(t)
	for i := range 5000 {
		id := uuid.NewSHA1(uuid.Nil, fmt.Append(nil, random.Uint64()))
		patterns[Normalize(fmt.Sprintf("order %d (%s, trace %08x): HTTP 503 from 10.0.%d.%d:%d at %s after %s",
			i, id, random.Uint32(), random.IntN(256), random.IntN(256), random.IntN(65536),
			time.Unix(0, random.Int64()).UTC().Format(time.RFC3339Nano), time.Duration(random.Int64N(int64(time.Hour)))>>random.IntN(40)))] = true
	}
	if len(patterns) != 1 {
		t.Errorf("got the patterns %v, want one", patterns)
	}
}

func TestNormalize_KeepsBothEndsOfLongError(t *testing.T) {
	got := Normalize("Traceback:" + strings.Repeat("\n  File é, line 7", 100) + "\nKeyError: 'sku'")
	if len(got) > MaxPattern || !strings.HasPrefix(got, "Traceback:") || !strings.HasSuffix(got, "KeyError: 'sku'") {
		t.Errorf("got %q, want at most %d bytes with the first and last line", got, MaxPattern)
	}
	truncated := func(id string) string {
		return Normalize(("order " + id + strings.Repeat(" is not valid", 1000))[:protocol.MaxErrorText])
	}
	if a, b := truncated("7"), truncated("12345"); a != b {
		t.Errorf("truncated errors have the patterns %q and %q, want one", a, b)
	}
}

func TestCauseOf_IsStable(t *testing.T) {
	if got, want := CauseOf(protocol.ReasonRejected, "HTTP 503 for order 17", "").String(), "6d10ee7ef918"; got != want {
		t.Errorf("got %s, want %s: stored tasks refer to cause ids", got, want)
	}
}

func FuzzNormalize(f *testing.F) {
	for _, seed := range []string{"a@", "1µs", "503", "\u202e\x00\xc2", strings.Repeat("é", 400), "x 503"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		got := Normalize(text)
		if len(got) > MaxPattern || !utf8.ValidString(got) || strings.ContainsFunc(got, func(r rune) bool { return !unicode.IsPrint(r) }) {
			t.Errorf("Normalize(%q) = %q, want at most %d bytes of printable text", text, got, MaxPattern)
		}
	})
}

func BenchmarkCauseOf(b *testing.B) {
	for b.Loop() {
		CauseOf(protocol.ReasonRejected, "charge order 0199c3a2-abcd-7def-8a01-0123456789ab: HTTP 503 from 10.0.3.17:443 after 1.5s", "")
	}
}
