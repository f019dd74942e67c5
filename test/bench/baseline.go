package main

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/test/brokers/live"
)

// baseline is a broker on which the mesh is compared with a raw client. All measurements share one
// broker process.
type baseline struct {
	systems []system
	key     string // key is the broker configuration key that takes the address. It is empty if provision returns the whole configuration as JSON.
	// needsJITWarmup is set for JVM brokers, which at first spend more CPU on JIT compilation than
	// on messages.
	needsJITWarmup bool
	// cpu returns the CPU time that the broker has used.
	cpu func() (time.Duration, error)
	// provision returns the address of an empty namespace for one measurement and a function that
	// removes it.
	provision func() (at string, remove func() error, err error)
}

// brokers maps a broker name to a function that starts the broker with its data in the given
// directory.
var brokers = map[string]func(data string) (*baseline, error){"artemis": artemisBaseline, "pulsar": pulsarBaseline, "rabbitmq": rabbitMQBaseline}

// cpuTime returns the broker's CPU time, or 0 if b is nil.
func (b *baseline) cpuTime() (time.Duration, error) {
	if b == nil {
		return 0, nil
	}
	return b.cpu()
}

func rabbitMQBaseline(data string) (*baseline, error) {
	r, err := live.RunRabbitMQ(data)
	if err != nil {
		return nil, err
	}
	return &baseline{key: "amqp_url", cpu: r.CPU, provision: r.MakeVirtualHost, systems: []system{
		{name: rawRabbit, title: "raw RabbitMQ, quorum queues", durability: confirmedByBroker, connect: connectAMQP},
		{name: meshRabbit, title: "mesh on RabbitMQ", durability: confirmedByBroker, serve: meshOnBrokerArgs, connect: connectRemoteMesh},
	}}, nil
}

func artemisBaseline(data string) (*baseline, error) {
	a, err := live.RunArtemis(data, "HEAP=1G", "JAVA_OPTIONS=-XX:+UseParallelGC")
	if err != nil {
		return nil, err
	}
	provision := func() (string, func() error, error) { return a.URL(), a.Empty, nil }
	return &baseline{key: "url", needsJITWarmup: true, cpu: a.CPU, provision: provision, systems: []system{
		{name: rawArtemis, title: "raw Artemis over STOMP", durability: confirmedByBroker, connect: connectSTOMP(a.MessageCount)},
		{name: meshArtemis, title: "mesh on Artemis", durability: confirmedByBroker, serve: meshOnBrokerArgs, connect: connectRemoteMesh},
	}}, nil
}

func pulsarBaseline(data string) (*baseline, error) {
	p, err := live.RunPulsar(data, "HEAP=1g", "DIRECT=512m", "JAVA_OPTIONS=-XX:+UseParallelGC")
	if err != nil {
		return nil, err
	}
	provision := func() (string, func() error, error) { return provisionPulsar(p) }
	return &baseline{needsJITWarmup: true, cpu: p.CPU, provision: provision, systems: []system{
		{name: rawPulsar, title: "raw Pulsar, unbatched", durability: confirmedByBroker, connect: connectPulsar(p)},
		{name: meshPulsar, title: "mesh on Pulsar", durability: confirmedByBroker, serve: meshOnBrokerArgs, connect: connectRemoteMesh},
	}}, nil
}

var meshOnBrokerArgs = []string{"serve-mesh", "--sync=always"}

// brokerNames returns the supported broker names as a comma-separated list.
func brokerNames() string { return strings.Join(slices.Sorted(maps.Keys(brokers)), ", ") }
