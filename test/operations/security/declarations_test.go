package security_test

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/cmd/waybill/setup"
	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

// application drives an application with the named queue NAME.q and the stage NAME.s.
type application struct {
	*testing.T

	m            *secured.Mesh
	admin        conn
	name         string
	queue, stage string
}

func newApplication(t *testing.T, m *secured.Mesh, name string) application {
	return application{t, m, connect(t, m, m.Admin), name, name + ".q", "*/" + name + ".s"}
}

// addRegistry starts another registry, which shares the requests with the mesh's own.
func addRegistry(t *testing.T, m *secured.Mesh, keepaliveTimeout time.Duration) {
	options, err := m.Service.Auth.NATS()
	check(t, err)
	r, err := registry.New(registry.Options{Mesh: mesh.ConnectOptions{URL: m.NATS(), Options: options}, KeepaliveTimeout: keepaliveTimeout})
	check(t, err)
	check(t, r.Start(meshtest.Context(t)))
	t.Cleanup(func() { check(t, r.Stop(context.Background())) })
}

func (a application) queues(options string) map[string]protocol.QueueOptions {
	var o protocol.QueueOptions
	check(a.T, json.Unmarshal([]byte(options), &o))
	return map[string]protocol.QueueOptions{a.queue: o, a.stage: o}
}

// registration is that of a worker that started the given number of hours ago and needs no keepalives.
func (a application) registration(worker string, hours int, options string) clientwire.RegisterRequest {
	return clientwire.RegisterRequest{
		WorkerID: a.name + worker, Name: worker, Revision: uint64(time.Now().UnixMicro()), LivenessTimeoutMs: 120_000,
		Application: &clientwire.Application{Name: a.name, UptimeMs: int64(hours) * time.Hour.Milliseconds(), Queues: a.queues(options)},
	}
}

func (a application) register(worker string, hours int, options string) (warnings []string) {
	a.Helper()
	return request[clientwire.RegisterReply](a.T, a.admin, clientwire.SubjectRegister, a.registration(worker, hours, options)).Warnings
}

func (a application) deregister(worker string) {
	a.Helper()
	a.send(a.admin, clientwire.SubjectDeregister, clientwire.DeregisterRequest{WorkerID: a.name + worker}, "")
}

func (a application) send(c conn, subject string, q any, want protocol.Code) {
	a.Helper()
	if _, err := mesh.Request[struct{}](meshtest.Context(a.T), c.Conn, subject, q); protocol.CodeOf(err) != want {
		a.Errorf("%s %+v: got %v, want the code %q", subject, q, err, want)
	}
}

// define sends a define request for the named queue and for the stage, which only a worker can declare.
func (a application) define(c conn, as, options string, want protocol.Code) {
	a.Helper()
	for _, queue := range []string{a.queue, a.stage} {
		if as != "" && queue == a.stage {
			want = protocol.CodeInvalidArgs
		}
		a.send(c, clientwire.SubjectDefine, map[string]any{"queue": queue, "application": as, "options": json.RawMessage(options)}, want)
	}
}

func (a application) report(queue string) wire.OptionsReport {
	a.Helper()
	return request[wire.OptionsReport](a.T, a.admin, wire.OpQueueOptions.Subject, wire.OptionsRequest{Queue: queue})
}

// differences compares options with want, whose elements have the form "NAME VALUE SOURCE".
func (a application) differences(queues, want []string) (all []string) {
	for _, queue := range queues {
		options := a.report(queue).Options
		for _, one := range want {
			name, _, _ := strings.Cut(one, " ")
			if got := fmt.Sprintf("%s %v %s", name, options[name].Value, options[name].Source); got != one {
				all = append(all, fmt.Sprintf("%s: got %q, want %q", queue, got, one))
			}
		}
	}
	return all
}

func (a application) allQueues() []string { return []string{a.queue, a.stage, "run/" + a.name + ".s"} }

func (a application) expectOf(queue string, want ...string) {
	a.Helper()
	for _, difference := range a.differences([]string{queue}, want) {
		a.Error(difference)
	}
}

func (a application) expect(want ...string) {
	a.Helper()
	for _, queue := range a.allQueues() {
		a.expectOf(queue, want...)
	}
}

func (a application) await(want ...string) {
	a.Helper()
	meshtest.Eventually(a.T, fmt.Sprint("the options ", want), func() bool { return a.differences(a.allQueues(), want) == nil })
}

func (a application) connectWorker(options string) *client.Client {
	c, err := client.Connect(meshtest.Context(a.T), a.m.NATS(), client.Auth(a.m.Admin.Auth), client.Application(a.name, a.queues(options)))
	check(a.T, err)
	a.Cleanup(func() { check(a.T, c.Close(context.Background())) })
	return c
}

func TestDeclarations_WithThreeRegistries(t *testing.T) {
	t.Parallel()
	m := secured.Start(t)
	addRegistry(t, m, 0)
	addRegistry(t, m, 0)
	for name, test := range map[string]func(application){
		"newest": application.newestLiveWorkerApplies, "concurrent": application.concurrentWorkersConverge,
		"deliveries": application.deliveriesUseDeclaration, "definition": application.definitionOverrides,
		"backlog": application.regroupingAppliesAtOnce, "producer": application.producerOnlyCreates,
		"refusal": application.refusalChangesNothing,
		"removal": application.operatorRemoves, "interrupted": application.interruptedRegistrationApplies,
		"earlier": application.earlierDefaultOverrides, "override": application.overrideNeedsEmptyQueue,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(newApplication(t, m, name))
		})
	}
}

func (a application) newestLiveWorkerApplies() {
	const first = `{"max_retries": 1, "rate_limit": "1/1s", "type": "fifo", "serial": true}`
	a.register("v1", 2, first)
	a.register("v2", 1, `{"max_retries": 7}`)
	a.expect("max_retries 7 declaration", "rate_limit <nil> default", "type concurrent default")
	a.deregister("v1")
	if warnings := a.register("v1", 0, first); !strings.Contains(strings.Join(warnings, " "), "workers with newer options") {
		a.Errorf("a restarted old worker got the warnings %q, want one about the newer options", warnings)
	}
	a.expect("max_retries 7 declaration")
	a.deregister("v2")
	a.await("max_retries 1 declaration", "rate_limit 1/1s declaration", "type fifo declaration")
	a.deregister("v1")
	a.expect("max_retries 1 declaration")
	if r := a.report(a.stage); r.Application != a.name || r.Worker != "admin/v1" {
		a.Errorf("got application %q and worker %q, want %q and admin/v1", r.Application, r.Worker, a.name)
	}
}

func (a application) concurrentWorkersConverge() {
	var workers sync.WaitGroup
	for n := 1; n <= 8; n++ {
		h := a.registration(fmt.Sprint("w", n), n, fmt.Sprintf(`{"max_retries": %d}`, n))
		workers.Go(func() { a.send(a.admin, clientwire.SubjectRegister, h, "") })
	}
	workers.Wait()
	a.await("max_retries 1 declaration")
}

func (a application) deliveriesUseDeclaration() {
	ctx, producer, limits := meshtest.Context(a.T), connectSDK(a.T, a.m, a.m.Admin), make(chan string, 2)
	publish := func() { check(a.T, errorOf(producer.Publish(ctx, client.Queue("run", a.name+".s"), nil))) }
	expect := func(want string) {
		if got := receive(a.T, limits); got != want {
			a.Errorf("got the attempts and timeout %s, want %s", got, want)
		}
	}
	publish()
	_, err := a.connectWorker(`{"max_retries": 7, "timeout_ms": 600000}`).WorkAll(ctx, a.name+".s", func(ctx context.Context, d *client.Delivery) error {
		deadline, _ := ctx.Deadline()
		limits <- fmt.Sprint(d.MaxRetries, time.Until(deadline).Round(time.Minute))
		return nil
	})
	check(a.T, err)
	expect("7 10m0s")
	a.register("v2", 0, `{}`)
	publish()
	expect("3 30m0s")
}

func (a application) definitionOverrides() {
	a.register("v1", 2, `{"max_retries": 5}`)
	a.define(a.admin, "", `{"max_retries": 3, "type": "concurrent", "backoff_ms": 9000}`, "")
	a.register("v2", 1, `{"max_retries": 6, "type": "fifo", "serial": true, "on_dead_letter": "block", "backoff_max_ms": 2000, "timeout_ms": 50}`)
	a.expect("max_retries 3 definition", "type concurrent definition", "serial <nil> definition", "on_dead_letter <nil> definition",
		"backoff_max_ms 9000 definition", "timeout_ms 50 declaration")
	plain := clientwire.SubscriptionSpec{Ref: "r", AllExecutions: true, Route: a.name + ".s", QueueConcurrency: 2}
	a.send(a.admin, clientwire.SubjectRegister, clientwire.RegisterRequest{WorkerID: "plain", Subscriptions: []clientwire.SubscriptionSpec{plain}}, "")
	a.expectOf(a.stage, "queue_concurrency 2 subscriber", "max_retries 3 definition")
	a.define(a.admin, "", `{"queue_concurrency": 2}`, "")
	plain.QueueConcurrency = 5
	a.send(a.admin, clientwire.SubjectRegister, clientwire.RegisterRequest{WorkerID: "other", Subscriptions: []clientwire.SubscriptionSpec{plain}}, "")
	a.expectOf(a.stage, "queue_concurrency 2 definition")
	a.define(a.admin, "", `{"max_retries": null, "type": null, "backoff_ms": null}`, "")
	a.await("max_retries 6 declaration", "type fifo declaration", "on_dead_letter block declaration", "backoff_max_ms 2000 declaration")
}

func (a application) regroupingAppliesAtOnce() {
	ctx, producer := meshtest.Context(a.T), connectSDK(a.T, a.m, a.m.Admin)
	a.register("v1", 2, `{"type": "fifo", "group_field": "a"}`)
	check(a.T, errorOf(producer.Publish(ctx, client.Job(a.queue, "default", "f"), []byte(`{"a": 1}`))))
	check(a.T, errorOf(producer.Publish(ctx, client.Queue("run", a.name+".s"), []byte(`{"a": 1}`), client.Delay(time.Hour))))
	if warnings := a.register("v2", 1, `{"group_field": "b", "max_priority": 3, "max_retries": 9}`); len(warnings) > 0 {
		a.Errorf("got the warnings %q, want none", warnings)
	}
	a.expect("type concurrent default", "group_field b declaration", "max_priority 3 declaration", "max_retries 9 declaration")
	a.deregister("v1")
	a.deregister("v2")
	a.send(a.admin, wire.OpQueueRemove.Subject, wire.QueueRemoveRequest{Queue: a.stage}, protocol.CodeConflict)
	check(a.T, errorOf(producer.Publish(ctx, client.Job(a.queue, "default", "f"), []byte(`{}`))))
}

func (a application) earlierDefaultOverrides() {
	a.define(a.admin, "", `{"timeout_ms": 50}`, "")
	a.define(a.admin, "", `{"max_retries": 3}`, "")
	a.register("v1", 1, `{"max_retries": 5}`)
	a.expect("max_retries 3 definition")
}

func (a application) overrideNeedsEmptyQueue() {
	ctx, producer := meshtest.Context(a.T), connectSDK(a.T, a.m, a.m.Admin)
	a.register("v1", 1, `{"type": "fifo", "group_field": "a"}`)
	a.expect("group_field a declaration")
	check(a.T, errorOf(producer.Publish(ctx, client.Job(a.queue, "default", "f"), []byte(`{"a": 1}`))))
	check(a.T, errorOf(producer.Publish(ctx, client.Queue("run", a.name+".s"), []byte(`{"a": 1}`))))
	a.define(a.admin, "", `{"type": "fifo", "group_field": "b"}`, protocol.CodeConflict)
	for execution, want := range map[string]protocol.Code{"run": protocol.CodeConflict, "empty": ""} {
		a.send(a.admin, clientwire.SubjectDefine, map[string]any{"queue": execution + "/override.s", "options": map[string]string{"group_field": "b"}}, want)
	}
	a.define(a.admin, "", `{"type": "concurrent"}`, "")
	a.define(a.admin, "", `{"type": null}`, protocol.CodeConflict)
}

func (a application) producerOnlyCreates() {
	web := connect(a.T, a.m, a.m.AddUser(a.T, "web", wire.RoleProducer, wire.Restrictions{}))
	a.define(web, "", `{}`, protocol.CodeForbidden)
	var producers sync.WaitGroup
	for range 4 {
		producers.Go(func() { a.define(web, a.name, `{"timeout_ms": 1000, "max_retries": 1}`, "") })
	}
	producers.Wait()
	a.expectOf(a.queue, "timeout_ms 1000 declaration")
	a.expectOf(a.stage, "max_retries 3 default")
	a.register("v1", 1, `{"timeout_ms": 60000}`)
	a.deregister("v1")
	a.define(web, a.name, `{"timeout_ms": 1000}`, "")
	a.expect("timeout_ms 60000 declaration", "max_retries 3 default")
}

func (a application) refusalChangesNothing() {
	c := connect(a.T, a.m, a.m.AddUser(a.T, "small", wire.RoleWorker, wire.Restrictions{}))
	a.m.AsAdmin(a.T, wire.OpUserLimits.Subject, wire.UserLimitsRequest{Name: "small", Limits: wire.Limits{wire.LimitQueues: 2}})
	a.send(c, clientwire.SubjectRegister, a.registration("v1", 2, `{"max_retries": 5}`), "")
	for queue, code := range map[string]protocol.Code{
		"*/refusal.more": protocol.CodeLimitExceeded, "refusal.more": protocol.CodeLimitExceeded,
		"default": protocol.CodeInvalidName, "*/other.s": protocol.CodeInvalidName, "refusal.run/s": protocol.CodeInvalidName,
	} {
		h := a.registration("v2", 1, `{"max_retries": 6}`)
		h.Application.Queues[queue] = protocol.QueueOptions{}
		a.send(c, clientwire.SubjectRegister, h, code)
		if !wire.IsStage(queue) {
			a.send(c, clientwire.SubjectDefine, protocol.DefineRequest{Queue: queue, Application: a.name}, code)
		}
	}
	a.send(c, clientwire.SubjectRegister, a.registration("v2", 1, `{"on_dead_letter": "block"}`), protocol.CodeInvalidArgs)
	a.send(c, clientwire.SubjectRegister, a.registration("v2", -1, `{}`), protocol.CodeInvalidArgs)
	a.expect("max_retries 5 declaration")
}

func (a application) operatorRemoves() {
	a.register("v1", 1, `{"max_retries": 5}`)
	for _, want := range []protocol.Code{protocol.CodeConflict, ""} {
		a.send(a.admin, wire.OpQueueRemove.Subject, wire.QueueRemoveRequest{Queue: a.queue}, want)
		a.send(a.admin, wire.OpQueueRemove.Subject, wire.QueueRemoveRequest{Queue: a.stage}, want)
		a.deregister("v1")
	}
	a.send(a.admin, wire.OpQueueOptions.Subject, wire.OptionsRequest{Queue: a.queue}, protocol.CodeNotFound)
	a.expectOf("run/removal.s", "max_retries 3 default")
}

// interruptedRegistrationApplies stores the record that a registry leaves if it stops during a registration.
func (a application) interruptedRegistrationApplies() {
	a.register("v1", 1, `{}`)
	js, err := jetstream.New(a.m.Connect(a.T, a.m.Service))
	check(a.T, err)
	record, err := json.Marshal(map[string]any{
		"id": "interrupted", "user": protocol.LocalUser, "declaring": true,
		"application": wire.Declarer{Application: a.name, Worker: "v2", StartedAt: time.Now(), Queues: a.queues(`{"max_retries": 8}`)},
	})
	check(a.T, err)
	check(a.T, errorOf(js.Publish(meshtest.Context(a.T), "$KV."+layout.RegistryBucket+".worker.interrupted", record)))
	a.await("max_retries 8 declaration")
}

func TestDeclarations_FollowExpiryAndSurviveRestart(t *testing.T) { //nolint:tparallel // each subtest continues from the previous one
	t.Parallel()
	m := secured.Start(t)
	t.Run("expiry", func(t *testing.T) {
		a := newApplication(t, m, "shop")
		a.register("v1", 2, `{"max_retries": 5}`)
		crashed := a.registration("v2", 1, `{"max_retries": 6}`)
		crashed.LivenessTimeoutMs = 0
		a.send(a.admin, clientwire.SubjectRegister, crashed, "")
		a.expect("max_retries 6 declaration")
		addRegistry(t, m, time.Second)
		a.await("max_retries 5 declaration")
		a.deregister("v1")
	})
	check(t, m.Stop(meshtest.Context(t)))
	o, err := setup.Read(m.Dir)
	check(t, err)
	m.Mesh, err = up.Start(meshtest.Context(t), o)
	check(t, err)
	a := newApplication(t, m, "shop")
	a.send(a.admin, wire.OpConfigEdit.Subject, wire.ConfigEdit{Change: json.RawMessage(`{"subscriber_retention_ms": 5}`), Replace: true}, "")
	a.expect("max_retries 5 declaration")
}
