package webhook

import (
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/waybill-mq/waybill/internal/ops/emit"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestReadFollowUps_AcknowledgesOnlyCompleteValidBody(t *testing.T) {
	const valid = `{"emit": [{"route": "a", "data": {"n": 1}}, {"route": "a", "text": "x"}]}`
	check := func(name string, body io.Reader, want protocol.Outcome) {
		t.Helper()
		got, err := readFollowUps(body, func(m *emit.Message) error {
			if m.Route != "a" {
				return errors.New("refused")
			}
			return nil
		})
		if got != want || (err == nil) != (want == protocol.Acknowledged) {
			t.Errorf("%.100s: got %s, %v, want %s", name, got, err, want)
		}
	}
	for _, body := range []string{valid, valid + "\n", `{"emit":[]}`} {
		check(body, strings.NewReader(body), protocol.Acknowledged)
	}
	for _, body := range []string{
		`null`, `{}`, `[]`, `{"emit": null}`, `{"emits": []}`, `{"emit": [], "emit": []}`, `{"emit": [{"route": "a", "payload": "x"}]}`,
		`{"emit": [{"route": "a"}, {"route": "b"}]}`, valid + valid, valid + strings.Repeat(" ", maxEmitBytes),
	} {
		check(body, strings.NewReader(body), protocol.Rejected)
	}
	for n := range len(valid) {
		check(valid[:n], strings.NewReader(valid[:n]), protocol.Rejected)
	}
	check("interrupted", io.MultiReader(strings.NewReader(valid), iotest.ErrReader(io.ErrUnexpectedEOF)), protocol.Failed)
}
