package wire_test

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestExtractExpiry_ResolvesAndValidates(t *testing.T) {
	t.Parallel()
	type headers = map[string][]string
	const ttl, at, invalid = protocol.HeaderTTL, protocol.HeaderExpiresAt, -1
	now, later := time.UnixMilli(1000), time.UnixMilli(5000)
	for name, c := range map[string]struct {
		headers headers
		due     time.Time
		wantMs  int64
	}{
		"TTL":           {headers: headers{"waybill-ttl-MS": {"20"}}, wantMs: 1020},
		"TTL from due":  {headers{ttl: {"20"}}, later, 5020},
		"RFC 3339":      {headers{at: {"1970-01-01T01:00:07+01:00"}}, later, 7000},
		"past":          {headers: headers{at: {"1970-01-01 00:00:00.5Z"}}, wantMs: 500},
		"seconds":       {headers: headers{at: {"1898856000"}}, wantMs: invalid},
		"zero":          {headers: headers{at: {"0"}}, wantMs: invalid},
		"zero time":     {headers: headers{at: {"0001-01-01T00:00:00Z"}}, wantMs: 1},
		"not after due": {headers{at: {"1970-01-01T00:00:05Z"}}, later, invalid},
		"too late":      {headers: headers{at: {"9223372036854775807"}}, wantMs: invalid},
		"malformed":     {headers: headers{at: {"tomorrow"}}, wantMs: invalid},
		"zero TTL":      {headers: headers{ttl: {"0"}}, wantMs: invalid},
		"long TTL":      {headers: headers{ttl: {"9223372036854775807"}}, wantMs: invalid},
		"both":          {headers: headers{ttl: {"1"}, at: {"1970-01-01T00:00:09Z"}}, wantMs: invalid},
	} {
		got, err := wire.ExtractExpiry(c.headers, now, c.due)
		if c.wantMs == invalid {
			if protocol.CodeOf(err) != protocol.CodeInvalidArgs {
				t.Errorf("%s: got %v, %v, want INVALID_ARGS", name, got, err)
			}
		} else if err != nil || got.UnixMilli() != c.wantMs || len(c.headers) > 0 {
			t.Errorf("%s: got %d, %v and the headers %v, want %d and none", name, got.UnixMilli(), err, c.headers, c.wantMs)
		}
	}
}
