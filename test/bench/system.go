package main

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// system is one of the messaging setups that the benchmark compares.
type system struct {
	name  string
	title string
	// durability describes the state of a message when its publish is confirmed.
	durability string
	serve      []string // arguments that start its server; nil if it needs none
	program    string   // the build of this program that runs its server; empty for the running one
	copyOf     string   // for meshOther, the system that it repeats with that build
	env        []string // additional environment variables of its server
	// connect receives the server's address, or the data directory if the system has no server.
	connect func(ctx context.Context, url string) (broker, error)
	// secured replaces connect: the clients log in to a mesh with the files in its data directory.
	secured bool
	// clustered runs the server as several nodes, and connect receives their comma-separated URLs.
	clustered bool
	nodes     int // 0 selects clusterNodes
	// For systems on a remote broker, at is the address for one measurement and adapter is the
	// --adapter value: "NAME KEY", or "NAME " if at is the whole configuration.
	at, adapter string
	baseline    *baseline // the remote broker, or nil
	// peerProgram is the program that measures the system instead of this one; see peerScenario.
	peerProgram string
}

// System names.
const (
	raw         = "raw"
	rawAlways   = "raw-always"
	mesh2m      = "mesh-2m"
	meshAlways  = "mesh-always"
	meshOther   = "mesh-other"
	meshSecured = "mesh-secured"
	rawEach     = "raw-each"
	rawAsync    = "raw-async"
	rawCluster  = "raw-cluster"
	meshCluster = "mesh-cluster"
	inProcess   = "in-process"
	fileLog     = "file"
	rawRabbit   = "raw-rabbitmq"
	meshRabbit  = "mesh-rabbitmq"
	rawArtemis  = "raw-artemis"
	meshArtemis = "mesh-artemis"
	rawPulsar   = "raw-pulsar"
	meshPulsar  = "mesh-pulsar"
)

// Values of system.durability.
const (
	written           = "written; fsynced within 2 minutes"
	fsynced           = "fsynced"
	confirmedByBroker = "confirmed by the broker, with its settings from deploy/brokers"
)

// rawArgs start JetStream with its default sync interval.
var rawArgs = []string{"serve-raw", "--sync=2m"}

// systems lists the systems in run order. Systems with the same durability guarantee are adjacent.
var systems = []system{
	{name: raw, title: "raw JetStream, sync 2m", durability: written, serve: rawArgs, connect: connectRaw},
	{name: mesh2m, title: "mesh, sync 2m", durability: written, serve: []string{"serve-mesh", "--sync=2m"}, connect: connectMesh},
	{name: rawAlways, title: "raw JetStream, sync always", durability: fsynced, serve: []string{"serve-raw", "--sync=always"}, connect: connectRaw},
	{name: meshAlways, title: "mesh, sync always", durability: fsynced, serve: []string{"serve-mesh", "--sync=always"}, connect: connectMesh},
	{name: meshSecured, title: "mesh, sync always, TLS and authentication", durability: fsynced, serve: []string{"serve-mesh", "--sync=always", "--secured"}, secured: true},
	{name: rawEach, title: "raw JetStream, sync 2m, a consumer for each queue", durability: written, serve: rawArgs, connect: connectRawEach},
	{name: rawAsync, title: "raw JetStream, sync 2m, handlers publish asynchronously", durability: written, serve: rawArgs, connect: connectRaw},
	{name: rawCluster, title: "raw JetStream, 3 replicas, sync 2m", durability: "written by 2 of 3 nodes; fsynced within 2 minutes", serve: rawArgs, clustered: true, connect: connectRawCluster},
	{name: meshCluster, title: "mesh, 3 replicas, sync always", durability: "fsynced by 2 of 3 nodes", serve: []string{"serve-mesh", "--sync=always"}, clustered: true, connect: connectMeshCluster},
	{name: fileLog, title: "group-commit file", durability: fsynced, connect: openFile},
	{name: inProcess, title: "a Go channel", durability: "in memory only", connect: func(context.Context, string) (broker, error) { return newInProcess(), nil }},
}

// otherMesh returns the default mesh among available, with the server of another build of this program.
func otherMesh(available []system, program string) system {
	isDefault := func(s system) bool {
		return slices.Contains([]string{meshAlways, meshRabbit, meshArtemis, meshPulsar}, s.name)
	}
	other := available[slices.IndexFunc(available, isDefault)]
	other.name, other.copyOf, other.title, other.program = meshOther, other.name, "mesh of "+program, program
	return other
}

// broker is the client interface to a system. Queues are identified by number.
type broker interface {
	// work consumes all queues until close. If w.observers is positive, it instead consumes one
	// topic with that many durable subscribers.
	work(ctx context.Context, w work) error
	// publish sends a message without waiting for its confirmation. It blocks while the maximum
	// number of publishes is unconfirmed.
	publish(ctx context.Context, queue int, payload []byte) error
	// flush waits for all confirmations and returns an error if a publish was rejected.
	flush(ctx context.Context) error
	// remaining returns the numbers of unsettled messages and dead letters.
	remaining(ctx context.Context) (unsettled, dead int64, err error)
	// redrive starts returning all dead letters to their queues.
	redrive(ctx context.Context) error
	close(ctx context.Context) error
}

// windowedBroker is a broker whose limit on unconfirmed publishes can be changed.
type windowedBroker interface {
	broker
	setWindow(n int) error
}

// setWindow limits b to n unconfirmed publishes, at most window. Call it before the first publish.
func setWindow(b broker, n int) error {
	adjustable, ok := b.(windowedBroker)
	if !ok {
		return fmt.Errorf("%T has a fixed limit on unconfirmed publishes", b)
	}
	return adjustable.setWindow(n)
}

// work configures the consumers of a measurement.
type work struct {
	queues  int
	backoff func(queue int) time.Duration // delay before a failed message is retried
	handle  func(payload []byte) outcome
	// observers is the number of topic observers. If it is 0, messages go to queues instead of a
	// topic.
	observers int
	filter    string // observer filter; empty for none
}

// outcome is the result of a handler call.
type outcome int

const (
	done   outcome = iota // acknowledged
	failed                // retried after the queue's backoff
	dead                  // dead-lettered
)

const (
	// window is the default maximum number of unconfirmed publishes.
	window = 4096
	// maxInFlight is the maximum number of in-flight deliveries over all queues.
	maxInFlight = 8192
)
