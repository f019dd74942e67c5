//go:build integration

package mixed_test

import (
	"maps"
	"net/http"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// lossyBroker is a broker that only one test uses, and whose queues that test deletes directly.
type lossyBroker struct {
	killableBroker
	args   []string // for the mesh
	queues func() []string
	// remove deletes a queue with its messages. It fails if the mesh has just deleted the queue.
	remove func(queue string) error
}

func lossyRabbitMQ(t *testing.T) lossyBroker {
	t.Helper()
	server := live.StartRabbitMQ(t)
	address := server.VirtualHost(t)
	api := "/api/queues/" + path.Base(address)
	list := func() (names []string) {
		var queues []struct{ Name string }
		server.Admin(t, http.MethodGet, api+"?disable_stats=true", nil, &queues)
		for _, q := range queues {
			names = append(names, q.Name)
		}
		return names
	}
	return lossyBroker{server, harness.OnRabbitMQ(t, address), list, func(queue string) error { return server.DeleteQueue(address, queue) }}
}

func lossyArtemis(t *testing.T) lossyBroker {
	t.Helper()
	server := live.StartArtemis(t)
	return lossyBroker{server, harness.OnArtemis(t, server.URL()), func() []string { return slices.Collect(maps.Keys(server.Queues(t))) }, server.DeleteQueue}
}

func lossyPulsar(t *testing.T) lossyBroker {
	t.Helper()
	server := live.StartPulsar(t)
	namespace := server.Namespace(t)
	config := harness.WriteConfig(t, "adapter: "+pulsarConfigIn(server, namespace))
	return lossyBroker{server, []string{"--config", config}, func() []string { return server.Topics(t, namespace) }, func(topic string) error {
		return server.DeleteTopic(namespace, topic)
	}}
}

// deleteSome deletes up to n random queues of the stage "split", and returns their number.
func (b lossyBroker) deleteSome(t *testing.T, n int) (deleted int) {
	t.Helper()
	queues := slices.DeleteFunc(b.queues(), func(name string) bool {
		return !strings.Contains(name, "split") || strings.Contains(strings.ToLower(name), "dlq")
	})
	slices.Sort(queues)
	for _, i := range harness.Random(t).Perm(len(queues))[:min(n, len(queues))] {
		if b.remove(queues[i]) == nil {
			deleted++
		}
	}
	return deleted
}

// Ten runs with sequential ids start before each kill. Every fourth kill is that of the broker.
func TestRuns_SurviveDeletedQueuesAndKills(t *testing.T) {
	kills := 4
	if os.Getenv("WAYBILL_KILLS") != "" {
		kills = harness.Kills(t)
	}
	for name, start := range map[string]func(*testing.T) lossyBroker{"rabbitmq": lossyRabbitMQ, "artemis": lossyArtemis, "pulsar": lossyPulsar} {
		t.Run(name, func(t *testing.T) {
			b := start(t)
			m := harness.Start(t, b.args...)
			f, deleted := harness.StartSumFleet(t, m), 0
			f.IsPlain = true
			for n := range kills {
				f.StartRuns(10)
				f.AwaitHandler("split")
				deleted += b.deleteSome(t, 3)
				harness.Wait(t, time.Duration(harness.Random(t).IntN(1000))*time.Millisecond)
				if n%4 == 1 {
					brokerKill(t, m, b)()
				} else {
					meshKill(m)()
				}
			}
			if deleted < kills {
				t.Errorf("got %d deleted queues, want at least %d", deleted, kills)
			}
			f.CheckSums()
			m.NothingMissing()
		})
	}
}
