//go:build integration

package artemis_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// acceptor returns the broker properties of an acceptor on a loopback port. Each parameter has the form name=value.
func acceptor(name string, port int, parameters ...string) []string {
	prefix := "acceptorConfigurations." + name + "."
	all := []string{prefix + "factoryClassName=org.apache.activemq.artemis.core.remoting.impl.netty.NettyAcceptorFactory"}
	for _, p := range append(parameters, "host=127.0.0.1", fmt.Sprint("port=", port)) {
		all = append(all, prefix+"params."+p)
	}
	return all
}

// putFromJMS runs testdata/Producer.java, and returns the hashes of the deliverable payloads by queue.
func (p *fixture) putFromJMS(port int, queues []string) map[string][]string {
	p.Helper()
	args := []string{
		"-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", p.server.ClassPath(p), "testdata/Producer.java",
		fmt.Sprint("tcp://127.0.0.1:", port), fmt.Sprint("amqp://127.0.0.1:", port),
	}
	cmd := exec.CommandContext(p.Context(), "java", append(args, queues...)...)
	cmd.Stderr = p.Output()
	out, err := cmd.Output()
	if err != nil {
		p.Fatalf("the JMS producer failed: %v\n%s", err, out)
	}
	hashes := make(map[string][]string)
	for line := range strings.Lines(string(out)) {
		if f := strings.Fields(line); len(f) == 3 && f[0] == "sent" {
			hashes[f[1]] = append(hashes[f[1]], f[2])
		}
	}
	return hashes
}

// jmsCases lists the kinds of testdata/Producer.java, with the number of messages that must stay on the broker and the
// reason in their warning.
var jmsCases = []struct {
	kind   string
	kept   int64
	reason string
}{
	{kind: "text"}, {kind: "bytes"}, {kind: "bodiless"}, {kind: "large"}, {kind: "batch"}, {kind: "headers"},
	{kind: "compressed-text"}, // too small to be compressed
	{kind: "amqp-text"}, {kind: "amqp-bytes"}, {kind: "amqp-bodiless"}, {kind: "amqp-large"},
	{"map", 3, "a JMS map"}, {"maps", 600, "a JMS map"}, {"object", 1, "a JMS object"}, {"stream", 1, "a JMS stream"},
	{"amqp-map", 3, "a JMS map"}, {"amqp-object", 1, "a JMS object"}, {"amqp-stream", 1, "a JMS stream"},
	{"compressed-largebytes", 2, "compressed"},
	{"compressed-largetext", 1, compressedTextReason()}, {"strings", 1, "compressed or of a type"}, {"amqp-strings", 1, "compressed or of a type"},
}

// compressedTextReason depends on the release, because Artemis 2.44 sends no frame for a compressed text.
func compressedTextReason() string {
	if live.ArtemisRelease() == "2.44" {
		return "compressed or of a type"
	}
	return "compressed, so"
}

// A message of a JMS producer arrives unchanged and in order, or stays on the broker and is named.
func TestForeign_JMS(t *testing.T) { //nolint:tparallel // the subtests share one mesh
	t.Parallel()
	port := porttest.Port(t)
	server := live.StartArtemis(t, acceptor("jms", port, "protocols=CORE,AMQP")...)
	p := newFixture(t, server, server.URL())
	queues, deliveries := []string{"jms/dead.dlq=map", "jms/amqp-list=amqp-list"}, make(map[string]<-chan harness.ManualDelivery)
	for _, c := range jmsCases {
		queues = append(queues, "jms/"+c.kind+"="+c.kind)
		deliveries[c.kind], _ = p.work("jms", c.kind, client.Concurrency(1))
	}
	for _, kind := range []string{"dead", "amqp-list"} {
		p.publish(client.Queue("jms", kind), "own")
	}
	hashes := p.putFromJMS(port, queues)

	for _, c := range jmsCases {
		t.Run(c.kind, func(t *testing.T) {
			queue := "jms/" + c.kind
			if len(hashes[queue]) == 0 {
				t.Fatal("the producer reported no message")
			}
			for i, want := range hashes[queue] {
				d := harness.Receive(t, "a JMS message", deliveries[c.kind])
				d.End <- nil
				if got := fmt.Sprintf("%x", sha256.Sum256(d.Data)); got != want {
					t.Fatalf("message %d: got %.40q (%d bytes), want the payload that was sent", i, d.Data, len(d.Data))
				}
				if string(d.Data) == "headers" {
					checkJMSHeaders(t, d.Delivery)
				}
			}
			harness.Await(t, "only the undeliverable messages to remain", func() bool { return server.Depth(t, queue) == c.kept })
			if c.kept > 0 {
				p.mesh.For(t).AwaitBrokerWarning("artemis", "in queue "+queue+" is "+c.reason)
			}
		})
	}
	for _, command := range []string{"broker ls", "mesh diagnose"} {
		out := p.mesh.Run(strings.Fields(command)...)
		if text := out.Stdout + out.Stderr; !strings.Contains(text, "jms/object is a JMS object") || strings.Contains(text, "stranded") {
			t.Errorf("%s: got %+v, want the object message named, and no stranded messages", command, out)
		}
	}
	if out := p.mesh.Run("dlq", "ls", "jms/dead"); !strings.Contains(out.Stdout+out.Stderr, "jms/dead.dlq is a JMS map") {
		t.Errorf("got %+v, want the map message in the dead-letter queue named", out)
	}

	p.checkSkippedMessages(port)
	p.checkStoppedQueues()

	// The remedy in the warning works.
	if out := p.mesh.Run("queue", "pause", "jms/map"); out.Code != 0 {
		t.Fatalf("failed to pause the queue: %+v", out)
	}
	harness.Await(t, "the messages to be requeued", func() bool { return server.Queues(t)["jms/map"].Delivering == 0 })
	server.Purge(t, "jms/map")
	harness.Await(t, "the warning to end", func() bool {
		return !strings.Contains(strings.Join(p.mesh.Brokers()["artemis"].Warnings, "\n"), "jms/map ")
	})
}

// checkSkippedMessages checks that later messages pass a message that breaks a subscription, which is reported until
// it is removed.
func (p *fixture) checkSkippedMessages(port int) {
	cases := []struct {
		route, kind, reason string
		options             []client.WorkOption
	}{
		{"nan", "nan", "have a NaN or infinite value in the property ratio", nil},
		{"nan-fifo", "nan", "have a NaN or infinite value in the property ratio", []client.WorkOption{client.FIFO()}},
		{"binary", "amqp-binary", "are AMQP stream messages", nil},
	}
	var queues []string
	for _, c := range cases {
		p.publish(client.Queue("jms", c.route), "own")
		queues = append(queues, "jms/"+c.route+"="+c.kind)
	}
	p.putFromJMS(port, queues)
	for _, c := range cases {
		queue := "jms/" + c.route
		p.handle("jms", c.route, func(context.Context, *client.Delivery) error { return nil }, c.options...)
		harness.Await(p, "only one message to remain in "+queue, func() bool { return p.server.Depth(p, queue) == 1 })
	}
	for _, c := range cases {
		p.mesh.AwaitBrokerWarning("artemis", "queue jms/"+c.route+" has messages that "+c.reason)
	}
	p.server.Purge(p, "jms/nan")
	harness.Await(p, "the warning to end", func() bool {
		return !strings.Contains(strings.Join(p.mesh.Brokers()["artemis"].Warnings, "\n"), "jms/nan ")
	})
}

// checkStoppedQueues checks that a message that stops its own queue is reported, and does not interrupt another queue.
func (p *fixture) checkStoppedQueues() {
	succeed := func(context.Context, *client.Delivery) error { return nil }
	p.handle("jms", "amqp-list", succeed)
	p.mesh.AwaitBrokerWarning("artemis", "closes every consumer of queue jms/amqp-list")

	deliveries, _ := p.work("jms", "healthy")
	p.publish(client.Queue("jms", "healthy"), "x")
	d := harness.Receive(p, "a message of another queue", deliveries)
	closed := func() int { return strings.Count(p.server.Log(p), "AMQ222151") }
	before := closed()
	harness.Await(p, "two more closed consumers", func() bool { return closed() > before+1 })
	d.End <- nil
	p.awaitDrained("jms/healthy")
	if n := p.mesh.Queue("jms", "healthy").Counters[wire.CountDelivered]; n != 1 {
		p.Errorf("got %d deliveries in the other queue, want 1", n)
	}
}

func checkJMSHeaders(t *testing.T, d *client.Delivery) {
	t.Helper()
	for name, want := range map[string]string{
		"type": "order", protocol.HeaderCorrelation: "a:b", "aBoolean": "true", "aByte": "-1", "aShort": "2", "anInt": "3",
		"aLong": "9223372036854775807", "aFloat": "1.5", "aDouble": "2.5", "aString": `ü:\n`, "version": "mine", "Message": "mine",
		"messageID": "mine", "Type": "mine",
		"anArray": "", "lines": "", "subscription": "", // STOMP or NATS cannot carry these
	} {
		if got := d.Headers()[name]; got != want {
			t.Errorf("header %s: got %q, want %q", name, got, want)
		}
	}
}
