package scope_test

import (
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

func TestHandle_RoundTrips(t *testing.T) {
	const id = "01a22903-c22f-72ef-812a-e20f3ee053c3"
	for queue, want := range map[string]string{"/jobs/mail.eu": "job.mail.eu." + id, "/queue/run-1/files.parse": "queue.run-1.files.parse." + id} {
		got := scope.Handle(queue, id)
		if parsed, parsedID, err := scope.ParseHandle(got); got != want || parsed != queue || parsedID.String() != id || err != nil {
			t.Errorf("got %s, which is %s in %s, %v; want %s", got, parsedID, parsed, err, want)
		}
	}
	if got := scope.Handle("orders::observer:a", id); got != "" {
		t.Errorf("got %q for an observer, want no handle", got)
	}
	for _, invalid := range []string{"", ".", id, "job." + id, "job.mail", "queue.run-1." + id, "topic.orders." + id, "job.*." + id} {
		if _, _, err := scope.ParseHandle(invalid); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
			t.Errorf("ParseHandle(%q): got %v, want INVALID_ARGS", invalid, err)
		}
	}
}
