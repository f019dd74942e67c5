//go:build integration

package artemis_test

import (
	"testing"

	"github.com/go-stomp/stomp/v3"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestStall_ReportsExclusiveExternalConsumer(t *testing.T) {
	t.Parallel()
	const queue, cause = "/queue/stall/tasks", wire.StallExternalConsumer
	server := shared(t)
	adapter := "adapter: {name: artemis, config: {url: '" + server.URL() + "'}}\n"
	m := harness.Start(t, "--log-level", "info", "--config", harness.WriteConfig(t, harness.ShortStallThreshold+adapter))
	p := &fixture{T: t, mesh: m, server: server, client: m.Connect()}
	p.publish(client.Queue("stall", "tasks"), "held")
	p.publish(client.Queue("stall", "tasks"), "ready")
	server.Manage(t, nil, "", "updateQueue(java.lang.String)", `{"name":"stall/tasks","exclusive":true}`)
	conn := p.externalConn()
	external, err := conn.Subscribe("/queue/stall/tasks", stomp.AckClientIndividual, stomp.SubscribeOpt.Header("consumer-window-size", "0"))
	if err != nil {
		t.Fatal(err)
	}
	harness.Receive(t, "the external delivery", external.C)
	deliveries, _ := p.work("stall", "tasks")
	m.AwaitStall(queue, cause)
	if err := conn.Disconnect(); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		harness.Receive(t, "a message that the external consumer withheld", deliveries).End <- nil
	}
	m.AwaitStallEnd(queue, cause)
}
