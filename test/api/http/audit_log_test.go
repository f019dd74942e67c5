package http_test

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestAuditLog_RecordsHTTPOperationsOnceUnderTheUser(t *testing.T) {
	g := startSecured(t)
	g.expect("worker", "PUT "+api+"/job-queues/mail", `{}`, http.StatusOK, "")
	g.expect("operator", "POST "+api+"/functions/default/"+clientwire.FunctionRedrive, `{"queue":"mail"}`, http.StatusOK, "")
	g.expect("admin", "DELETE "+api+"/job-queues/mail?purge=true", "", http.StatusOK, "") // also cancels the queue's delayed jobs
	g.expect("operator", "POST "+api+"/webhooks", `{"name":"w","url":"https://hooks.example/s3cr3t","topic":"t","secret":"`+testSecret+`"}`, http.StatusCreated, "")
	var got []string
	meshtest.Eventually(t, "the last operation's entry", func() bool {
		var page wire.AuditLogPage
		mustSucceed(t, json.Unmarshal(g.expect("operator", "GET "+api+"/audit", "", http.StatusOK, "").body, &page))
		got = nil
		for _, e := range page.Entries {
			got = append(got, strings.Join([]string{e.Actor, e.Action, e.Target, e.Result}, " "))
		}
		return len(got) > 0 && page.Entries[0].Action == "webhook.set"
	})
	want := []string{
		"operator webhook.set webhook=w topic=t ok",
		"admin queue.remove queue=mail purge=true ok",
		"operator dlq.redrive queue=mail ok",
		"worker queue.define queue=mail ok",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got  %q\nwant %q", got, want)
	}
}
