package protocol_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Clients hard-code these subjects, so they must not change.
func TestSubjects_AreStable(t *testing.T) {
	for got, want := range map[string]string{
		protocol.PublishQueueSubject("E1", "scraping.tasks"):                  "wb.v1.pub.queue.E1.scraping.tasks",
		protocol.PublishJobSubject("billing", "mail.out"):                     "wb.v1.pub.job.billing.mail.out",
		protocol.PublishTopicSubject("orders.created"):                        "wb.v1.pub.topic.orders.created",
		protocol.FunctionSubject("default", "iii::queue::redrive"):            "wb.v1.fn.default.iii::queue::redrive",
		protocol.DeliverSubject("local", "s1"):                                "wb.v1.deliver.local.s1",
		protocol.WorkerSubject("w1", protocol.VerbProbe):                      "wb.v1.worker.w1.probe",
		protocol.WorkerSubject("w1", protocol.VerbInFlight):                   "wb.v1.worker.w1.inflight",
		protocol.SubjectOutcome + "router-03.token":                           "wb.v1.outcome.router-03.token",
		protocol.SubjectKeepalive + "w1":                                      "wb.v1.keepalive.w1",
		protocol.SubjectRegister:                                              "wb.v1.registry.register",
		protocol.SubjectDeregister:                                            "wb.v1.registry.deregister",
		protocol.OpWorkers.Subject:                                            "wb.v1.registry.workers",
		protocol.OpSubscription.Subject:                                       "wb.v1.registry.subscriptions",
		protocol.OpFunctions.Subject:                                          "wb.v1.registry.functions",
		protocol.OpQueues.Subject:                                             "wb.v1.router.queues",
		protocol.OpDecide.Subject:                                             "wb.v1.retry.decide",
		protocol.OpDelayedQueues.Subject:                                      "wb.v1.retry.queues",
		protocol.OpDLQQueues.Subject:                                          "wb.v1.dlq.queues",
		protocol.OpDLQList.Subject:                                            "wb.v1.dlq.list",
		protocol.OpDLQShow.Subject:                                            "wb.v1.dlq.show",
		protocol.OpDLQRedrive.Subject:                                         "wb.v1.dlq.redrive",
		protocol.OpDLQDiscard.Subject:                                         "wb.v1.dlq.discard",
		protocol.OpStats.Subject:                                              "wb.v1.stats",
		protocol.OpStorage.Subject:                                            "wb.v1.storage",
		protocol.OpReady.Subject:                                              "wb.v1.ready",
		protocol.SubjectRouterShard + "router-03.pub.queue.E1.scraping.tasks": "wb.v1.router.shard.router-03.pub.queue.E1.scraping.tasks",
		protocol.SubjectHandover + "retry-01":                                 "wb.v1.handover.retry-01",
		protocol.SubjectWorkerChanged:                                         "wb.v1.event.registry.worker",
		protocol.SubjectSpace:                                                 "wb.v1.nats.space",
		protocol.SubjectLoad:                                                  "wb.v1.event.mesh.load",
	} {
		if got != want {
			t.Errorf("subject %s changed to %s", want, got)
		}
	}
}

func TestSplitOutcome(t *testing.T) {
	shard, token, ok := protocol.SplitOutcome("wb.v1.outcome.router-03.AbC_-9")
	if !ok || shard != "router-03" || token != "AbC_-9" {
		t.Errorf("got %q, %q, %t", shard, token, ok)
	}
	for _, subject := range []string{
		"", "wb.v1.outcome", "wb.v1.outcome.", "wb.v1.outcome.router-03", "wb.v1.outcome.router-03.", "wb.v1.outcome..token",
		"wb.v1.outcome.router-03.a.b", "wb.v2.outcome.router-03.token", "wb.v1.deliver.router-03.token", "x.wb.v1.outcome.router-03.token",
	} {
		if shard, token, ok := protocol.SplitOutcome(subject); ok {
			t.Errorf("SplitOutcome(%q) = %q, %q, true; want false", subject, shard, token)
		}
	}
}

func FuzzSplitOutcome(f *testing.F) {
	f.Add("wb.v1.outcome.router-03.token")
	f.Add("wb.v1.outcome..")
	f.Fuzz(func(t *testing.T, subject string) {
		shard, token, ok := protocol.SplitOutcome(subject)
		if !ok {
			return
		}
		if shard == "" || token == "" || strings.Contains(shard+token, ".") || protocol.SubjectOutcome+shard+"."+token != subject {
			t.Errorf("SplitOutcome(%q) = %q, %q, which do not form the subject", subject, shard, token)
		}
	})
}
