package wire_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Clients hard-code these subjects, so they must not change.
func TestSubjects_AreStable(t *testing.T) {
	for got, want := range map[string]string{
		clientwire.PublishQueueSubject("E1", "scraping.tasks"):            "wb.v1.pub.queue.E1.scraping.tasks",
		clientwire.PublishJobSubject("billing", "mail.out"):               "wb.v1.pub.job.billing.mail.out",
		clientwire.PublishTopicSubject("orders.created"):                  "wb.v1.pub.topic.orders.created",
		clientwire.FunctionSubject("default", "iii::queue::redrive"):      "wb.v1.fn.default.iii::queue::redrive",
		wire.DeliverSubject("local", "s1"):                                "wb.v1.deliver.local.s1",
		clientwire.WorkerSubject("w1", clientwire.VerbProbe):              "wb.v1.worker.w1.probe",
		clientwire.WorkerSubject("w1", clientwire.VerbInFlight):           "wb.v1.worker.w1.inflight",
		clientwire.SubjectOutcome + "router-03.token":                     "wb.v1.outcome.router-03.token",
		clientwire.SubjectKeepalive + "w1":                                "wb.v1.keepalive.w1",
		clientwire.SubjectRegister:                                        "wb.v1.registry.register",
		clientwire.SubjectDeregister:                                      "wb.v1.registry.deregister",
		wire.OpWorkers.Subject:                                            "wb.v1.registry.workers",
		wire.OpSubscription.Subject:                                       "wb.v1.registry.subscriptions",
		wire.OpFunctions.Subject:                                          "wb.v1.registry.functions",
		wire.OpQueues.Subject:                                             "wb.v1.router.queues",
		wire.OpDecide.Subject:                                             "wb.v1.retry.decide",
		wire.OpDelayedQueues.Subject:                                      "wb.v1.retry.queues",
		wire.OpDLQQueues.Subject:                                          "wb.v1.dlq.queues",
		wire.OpDLQList.Subject:                                            "wb.v1.dlq.list",
		wire.OpDLQShow.Subject:                                            "wb.v1.dlq.show",
		wire.OpDLQRedrive.Subject:                                         "wb.v1.dlq.redrive",
		wire.OpDLQDiscard.Subject:                                         "wb.v1.dlq.discard",
		wire.OpStats.Subject:                                              "wb.v1.stats",
		wire.OpStorage.Subject:                                            "wb.v1.storage",
		wire.OpReady.Subject:                                              "wb.v1.ready",
		wire.SubjectRouterShard + "router-03.pub.queue.E1.scraping.tasks": "wb.v1.router.shard.router-03.pub.queue.E1.scraping.tasks",
		wire.SubjectHandover + "retry-01":                                 "wb.v1.handover.retry-01",
		wire.SubjectWorkerChanged:                                         "wb.v1.event.registry.worker",
		wire.SubjectSpace:                                                 "wb.v1.nats.space",
		wire.SubjectLoad:                                                  "wb.v1.event.mesh.load",
	} {
		if got != want {
			t.Errorf("subject %s changed to %s", want, got)
		}
	}
}

func TestSplitOutcome(t *testing.T) {
	shard, token, ok := clientwire.SplitOutcome("wb.v1.outcome.router-03.AbC_-9")
	if !ok || shard != "router-03" || token != "AbC_-9" {
		t.Errorf("got %q, %q, %t", shard, token, ok)
	}
	for _, subject := range []string{
		"", "wb.v1.outcome", "wb.v1.outcome.", "wb.v1.outcome.router-03", "wb.v1.outcome.router-03.", "wb.v1.outcome..token",
		"wb.v1.outcome.router-03.a.b", "wb.v2.outcome.router-03.token", "wb.v1.deliver.router-03.token", "x.wb.v1.outcome.router-03.token",
	} {
		if shard, token, ok := clientwire.SplitOutcome(subject); ok {
			t.Errorf("SplitOutcome(%q) = %q, %q, true; want false", subject, shard, token)
		}
	}
}

func FuzzSplitOutcome(f *testing.F) {
	f.Add("wb.v1.outcome.router-03.token")
	f.Add("wb.v1.outcome..")
	f.Fuzz(func(t *testing.T, subject string) {
		shard, token, ok := clientwire.SplitOutcome(subject)
		if !ok {
			return
		}
		if shard == "" || token == "" || strings.Contains(shard+token, ".") || clientwire.SubjectOutcome+shard+"."+token != subject {
			t.Errorf("SplitOutcome(%q) = %q, %q, which do not form the subject", subject, shard, token)
		}
	})
}
