// Package shardmap maps queues to shards and names the ledgers, streams and subjects that store
// them. A ledger is the append-only log of one shard.
package shardmap

import (
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// SubjectPrefix starts the subject of every ledger.
const SubjectPrefix = "wb.log."

// LeaseBucket is the KV bucket that holds, for each service, the assignment of ledgers to
// instances.
const LeaseBucket = "WAYBILL_LEASES"

// Index returns the index, from 0 to n-1, of the queue's ledger. All subscriber queues of a topic
// (<topic>::…) map to the same ledger, so that a message published to the topic is stored only
// once. The mapping must never change, or queues would lose their messages.
func Index(queue string, n int) int { return clientwire.ShardOf(queue, n) }

// TopicIndex returns the Index that all subscriber queues of a topic share.
func TopicIndex(topic string, n int) int { return Index(topic+"::", n) }

// ExecutionIndex returns the Index that all queues of an execution share.
func ExecutionIndex(execution string, n int) int { return Index(scope.ScopedName(execution, ""), n) }

// Name returns the name of a service's i-th ledger, such as router-03. It avoids fmt because it is
// called for every message that moves between services.
func Name(service string, i int) string {
	if i < 10 {
		return service + "-0" + strconv.Itoa(i)
	}
	return service + "-" + strconv.Itoa(i)
}

// StreamCount returns the number of JetStream streams over which a service's shards are spread.
// Each stream has its own leader, so several streams let a cluster's servers share the writes. The
// result must never change, or shards would lose their logs.
func StreamCount(shards int) int {
	const minStreams, shardsPerStream = 3, 3
	return min(shards, max(minStreams, (shards+shardsPerStream-1)/shardsPerStream))
}

// StreamName returns the name of a service's i-th stream, such as WAYBILL_ROUTER_0.
func StreamName(service string, i int) string {
	return "WAYBILL_" + strings.ToUpper(service) + "_" + strconv.Itoa(i)
}

// Streams returns the names of the streams of a service that has the given number of shards.
func Streams(service string, shards int) []string {
	names := make([]string, StreamCount(shards))
	for i := range names {
		names[i] = StreamName(service, i)
	}
	return names
}

// StreamOf returns the name of the stream that holds a ledger. ledger must be a result of Name, and
// shards is the number of shards of its service.
func StreamOf(ledger string, shards int) string {
	index, _ := strconv.Atoi(ledger[strings.LastIndexByte(ledger, '-')+1:])
	return StreamName(ServiceOf(ledger), index%StreamCount(shards))
}

// Subject returns the subject on which a ledger's commits are published.
func Subject(service, ledger string) string {
	return SubjectPrefix + service + "." + ledger
}

// ServiceOf returns the service part of a ledger name.
func ServiceOf(ledger string) string {
	if i := strings.LastIndexByte(ledger, '-'); i > 0 {
		return ledger[:i]
	}
	return ledger
}

// Names returns the names of all shards of a service that has total shards.
func Names(service string, total int) []string {
	names := make([]string, total)
	for i := range names {
		names[i] = Name(service, i)
	}
	return names
}
