//go:build sim

package sim

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/history"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/test/sim/model"
)

// checkPipelinesDeleted discards the dead letters of the ended pipelines. The ledgers must then hold only their summaries,
// inputs, results and signals, and nothing after their retention. It leaves the services stopped.
func (l *workload) checkPipelinesDeleted() (violations []model.Violation) {
	for _, p := range l.pipelines {
		p.discard()
	}
	for _, k := range l.activeWorkers() {
		k.stop()
	}
	found := l.inspectLedgers().working
	l.stop() // a running mesh would take most of the CPU time
	time.Sleep(pipelineRetention)
	l.start()
	time.Sleep(protocol.DedupWindow) // a shard keeps every id for that long after it opens
	expired := l.inspectLedgers()
	for _, name := range slices.Concat(found, expired.working, expired.retained) {
		if strings.Contains(name, pipelinePrefix) {
			violations = append(violations, model.Violation{Rule: leftBehind, Detail: name})
		}
	}
	return violations
}

// inspectLedgers lets the services finish their deletions, stops them, and lists the contents of their ledgers.
func (w *world) inspectLedgers() *inventory {
	time.Sleep(aftermath)
	for _, service := range slices.Backward(services) {
		w.each(service, (*instance).stop)
	}
	js, err := jetstream.New(w.admin)
	w.must(err)
	record, err := layout.Read(w.Context(), js.Conn())
	w.must(err)
	contents := &inventory{}
	for service, s := range record.Services {
		for _, name := range shardmap.Names(service, s.Shards) {
			o := ledger.Options{Conn: w.admin, Stream: shardmap.StreamOf(name, s.Shards), Name: name}
			running, err := ledger.Open[struct{}](w.Context(), o, contents)
			w.must(err)
			w.must(running.Stop(w.Context()))
		}
	}
	return contents
}

// inventory is a ledger.Owner that describes the contents of ledgers.
type inventory struct {
	retained []string // the summaries, inputs, results and signals of executions, and the records of their deleted queues
	working  []string // everything else
}

func (i *inventory) Opened(l *ledger.Ledger) {
	add := func(what string, isRetained bool) {
		if what = l.Name() + " has " + what; isRetained {
			i.retained = append(i.retained, what)
		} else {
			i.working = append(i.working, what)
		}
	}
	for q := range l.Queues() {
		add("the queue "+q.Name, false)
	}
	for key, value := range l.AllMetadata() {
		_, isQueue := broker.ParseQueueMetadataKey(key)
		if !strings.HasPrefix(key, "cancelled/") { // a shard keeps a fixed number of these histories, in place of a log
			add("the metadata "+key, strings.HasPrefix(key, wire.ExecutionKeyPrefix) || strings.HasPrefix(key, history.KeyPrefix) || isQueue && !broker.RecordsQueue(value))
		}
	}
	for e := range l.Records() {
		kind := e.RecordKind()
		add(fmt.Sprintf("a record of kind %d in %s", kind, e.Queue.Name), slices.Contains([]ledger.RecordKind{ledger.RecordInput, ledger.RecordOutput, ledger.RecordSignal}, kind))
	}
}

func (*inventory) Handle([]struct{})                                           {}
func (*inventory) Committed(*ledger.Commit)                                    {}
func (*inventory) Loaded(*ledger.Entry, *message.Message, message.Meta, error) {}
func (*inventory) Incoming(*message.Message, *message.Meta) error              { return nil }
func (*inventory) Tick(time.Time) time.Time                                    { return time.Time{} }
func (*inventory) Closed(error, []any)                                         {}
