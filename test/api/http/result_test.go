package http_test

import (
	"context"
	"net/http"
	"testing"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestHandles_FollowAndCancelJobs(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	const sums = api + "/job-queues/sums"
	enqueue := func(function string) string {
		return api + "/handles/" + read[protocol.PublishAck](t, call(t, m.HTTP, "POST", sums+"/jobs?function="+function, `[1,2]`), http.StatusOK).Handle
	}
	read[protocol.DefineReply](t, send(t, m.HTTP, "PUT", sums, document{}), http.StatusOK)
	job, unserved := enqueue("add"), enqueue("other")
	wantProblem(t, call(t, m.HTTP, "GET", job+"?wait_ms=100", ""), http.StatusBadRequest, protocol.CodeInvalidArgs)
	read[protocol.DefineReply](t, send(t, m.HTTP, "PUT", sums, document{"result_ttl_ms": 60000}), http.StatusOK)

	release := make(chan struct{})
	_, err := m.Connect().Handle(t.Context(), "default", "add", func(ctx context.Context, _ []byte) ([]byte, error) {
		for percent := range 51 {
			if err := client.JobFromContext(ctx).SetProgress(percent); err != nil {
				return nil, err
			}
		}
		<-release
		return []byte(`{"sum":3}`), nil
	})
	mustSucceed(t, err)
	harness.Await(t, "the latest progress", func() bool {
		return string(read[admin.MessageReport](t, call(t, m.HTTP, "GET", job, ""), http.StatusOK).Progress) == "50"
	})
	for path, want := range map[string]string{job: "", job + "?payload=true": "[1,2]", unserved + "?payload=true": "[1,2]"} {
		if got := read[admin.MessageReport](t, call(t, m.HTTP, "GET", path, ""), http.StatusOK).Payload; string(got) != want {
			t.Errorf("%s: got the payload %q, want %q", path, got, want)
		}
	}
	close(release)
	if got := read[admin.MessageReport](t, call(t, m.HTTP, "GET", job+"?wait_ms=25000", ""), http.StatusOK); string(got.ResultJSON) != `{"sum":3}` {
		t.Errorf("got %+v, want the result", got)
	}
	wantProblem(t, call(t, m.HTTP, "POST", job+"/cancel", ""), http.StatusConflict, protocol.CodeConflict)
	if got := read[protocol.MessageStatus](t, call(t, m.HTTP, "POST", unserved+"/cancel", ""), http.StatusOK); got.State != protocol.MessageCancelled {
		t.Errorf("got %+v, want a cancelled message", got)
	}
	wantProblem(t, call(t, m.HTTP, "GET", api+"/handles/job.sums.019ce6d1-0000-7000-8000-000000000000", ""), http.StatusNotFound, protocol.CodeNotFound)
	wantProblem(t, call(t, m.HTTP, "GET", api+"/handles/sums", ""), http.StatusBadRequest, protocol.CodeInvalidArgs)
}

func TestHandles_RequireAccessToTheQueue(t *testing.T) {
	g := startSecured(t)
	for _, queue := range []string{"job.b", "queue.B.r"} {
		path := api + "/handles/" + queue + ".019ce6d1-0000-7000-8000-000000000000"
		g.expect("producer-a", "GET "+path, "", http.StatusForbidden, "FORBIDDEN")
		g.expect("producer-a", "GET "+path+"?payload=true", "", http.StatusForbidden, "FORBIDDEN")
		g.expect("producer-a", "POST "+path+"/cancel", "", http.StatusForbidden, "FORBIDDEN")
	}
}
