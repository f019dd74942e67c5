package ledger

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// offlineMesh holds logs by ledger name.
type offlineMesh map[string][]jslog.Message

func (m offlineMesh) replay(t *testing.T, name string) *state {
	t.Helper()
	r := recovery{ledger: name, state: newState()}
	for i, f := range m[name] {
		if h, _, _ := decodeFrame(f.Data); i == 0 {
			r.nextOrdinal = h.lowWatermark
		}
		if err := r.applyFrame(jslog.Frame{Seq: f.Seq, Data: f.Data}); err != nil {
			t.Fatal(err)
		}
	}
	return r.state
}

// commit appends a frame with one record, and returns the record's ordinal.
func (m offlineMesh) commit(t *testing.T, name string, ordinals int, encoded []byte) Key {
	t.Helper()
	h := header{ledger: name, epoch: 7, first: m.replay(t, name).last + 1, count: uint64(ordinals), time: time.Now().UnixNano(), lowWatermark: 1}
	m[name] = append(m[name], jslog.Message{Seq: h.first, Subject: name, Data: sealFrame(append(appendFrameHeader(nil, &h), encoded...))})
	return Key(h.first)
}

func (m offlineMesh) accept(t *testing.T, name string, id byte, from *origin, queues ...string) Key {
	t.Helper()
	metas := make([]message.Meta, len(queues))
	for i, queue := range queues {
		metas[i].Queue = queue
	}
	return m.commit(t, name, len(metas), appendAccept(nil, &message.Message{ID: protocol.MessageID{id}, Body: make([]byte, 1000)}, metas, from, &DedupKey{name: dedupName{id}}, 0))
}

func (m offlineMesh) reshard(t *testing.T, routers int) offlineMesh {
	t.Helper()
	scratch, err := os.Create(filepath.Join(t.TempDir(), "scratch"))
	if err != nil {
		t.Fatal(err)
	}
	defer scratch.Close()
	r, result := NewResharder(scratch, map[string]int{"router": routers, "retry": 4}, 16<<10), offlineMesh{}
	for _, name := range slices.Sorted(maps.Keys(m)) {
		for _, f := range m[name] {
			err = errors.Join(err, r.Add(&f))
		}
		rest, errMove := r.Move(t.Context(), name, func(queue string) bool { return queue == "/jobs/done" && name == "router-00" })
		err = errors.Join(err, errMove)
		for key, value := range rest.Metadata {
			r.PutMetadata("router-00", key, value)
		}
		for _, q := range rest.Queues {
			r.Count(shardmap.ServiceOf(name), q.Name, q.Counters)
		}
	}
	err = errors.Join(err, r.Finish())
	for name := range r.targets {
		err = errors.Join(err, r.Frames(name, 1, func(f jslog.Message) error {
			result[name] = append(result[name], f)
			return nil
		}))
	}
	if err != nil {
		t.Fatal(err)
	}
	return result
}

func TestResharder_RoundTripKeepsState(t *testing.T) {
	t.Parallel()
	before := offlineMesh{}
	for id := range byte(200) {
		queues := []string{fmt.Sprintf("/queue/run-%d/parse", id%23)}
		if id%5 == 0 {
			queues = []string{"orders::@a", "orders::@b"}
		}
		name := shardmap.Name("router", shardmap.Index(queues[0], 16))
		if key := before.accept(t, name, id, nil, queues...); id%3 == 0 {
			meta := &message.Meta{Queue: queues[0], Attempt: 3, Due: int64(id), Group: 9}
			meta.SetUniqueKey(message.UniqueKey{Key: strconv.Itoa(int(id))})
			meta.AddEvent(message.Event{Kind: message.EventReleased, At: 1})
			before.commit(t, name, 1, appendRecord(nil, &record{kind: KindUpdate, key: key, meta: meta}))
		}
	}
	describe := func(s *state) map[string]string {
		all := map[string]string{"bytes": strconv.FormatInt(s.bytes, 10)} // a shared body counts once
		for e := range s.entries.inOrder() {
			all[e.Queue.Name] += fmt.Sprintln(e.ID, e.Unique, s.metaOf(e), *e.Queue.Counters.All(), s.dedup.seen[dedupName{e.ID[0]}].id, uint64(e.Key) <= s.last, s.epoch)
		}
		return all
	}
	after := before.reshard(t, 2).reshard(t, 16)
	for name := range after {
		if got, want := describe(after.replay(t, name)), describe(before.replay(t, name)); !maps.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", name, got, want)
		}
	}
}

func TestResharder_KeepsRecordsInOrderWithTheirExecution(t *testing.T) {
	t.Parallel()
	const queue = "/queue/run/parse"
	shardOf := func(n int) string { return shardmap.Name("router", shardmap.Index(queue, n)) }
	before := offlineMesh{}
	var got, want []string
	for i := range uint8(30) {
		m := &message.Message{ID: protocol.MessageID{i}, Membership: message.Membership{Join: uint64(i % 3), Consumes: uint64(i % 2), IsOutput: i%5 == 0}}
		meta := message.Meta{Queue: queue, RecordKind: i / 6, Due: int64(i)} // the first six are messages
		before.commit(t, shardOf(16), 1, appendAccept(nil, m, []message.Meta{meta}, nil, nil, 0))
		want = append(want, fmt.Sprintln(m.ID, meta.RecordKind, meta.Due, m.Membership))
	}
	l := &Ledger{state: before.reshard(t, 4).replay(t, shardOf(4))}
	for _, e := range slices.AppendSeq(slices.Collect(l.Entries()), l.Records()) {
		got = append(got, fmt.Sprintln(e.ID, e.RecordKind(), e.Due, l.Membership(e)))
	}
	if !slices.Equal(got, want) {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}

func TestResharder_ResolvesHandovers(t *testing.T) {
	t.Parallel()
	const queue, jobs = "/queue/run/parse", "/jobs/done"
	m := offlineMesh{}
	send := func(from, to, queue string, id byte, number uint64) {
		key := m.accept(t, from, id, nil, queue)
		m.commit(t, from, 1, appendRecord(nil, &record{kind: KindDecide, key: key, meta: &message.Meta{Queue: queue}, dest: to, number: number}))
	}
	send("router-05", "retry-01", queue, 1, 7)
	send("router-05", "retry-01", queue, 3, 9)
	send("router-05", "retry-01", queue, 2, 8)
	m.accept(t, "retry-01", 1, &origin{"router-05", 7, 7}, queue)
	m.accept(t, "router-05", 4, nil, jobs)
	m.accept(t, "router-00", 5, nil, jobs)
	send("router-00", "router-05", jobs, 6, 1)

	m = m.reshard(t, 1)
	for name, want := range map[string]string{"router-00": " 4 5 6 2>retry-00#1 3>retry-00#2", "retry-00": " 1", "retry-01": ""} {
		var got strings.Builder
		l := &Ledger{state: m.replay(t, name)}
		for e := range l.Entries() {
			fmt.Fprint(&got, " ", e.ID[0])
			if e.Decided {
				fmt.Fprintf(&got, ">%s#%d", e.handover().dest, e.handover().number)
			}
		}
		if got.String() != want {
			t.Errorf("%s: got entries %q, want %q", name, &got, want)
		}
		for _, q := range l.Audit().Queues {
			if TotalIn(&q.Counters) != TotalOut(&q.Counters)+q.Owned {
				t.Errorf("%s: got %+v, want balanced counters", name, q)
			}
		}
	}
}

func TestResharder_KeepsOwners(t *testing.T) {
	t.Parallel()
	const shard, stage, jobs = "router-05", "/queue/run/parse", "/jobs/mail"
	m, tenant := offlineMesh{}, message.PublisherHash("tenant")
	store := func(publisher string, owner uint32, meta message.Meta, dedup *DedupKey) Key {
		stored := &message.Message{Publisher: publisher, Owner: owner, Body: make([]byte, 100)}
		return m.commit(t, shard, 1, appendAccept(nil, stored, []message.Meta{meta}, nil, dedup, 0))
	}
	m.commit(t, shard, 1, appendRecord(nil, &record{kind: KindMetadata, name: wire.ExecutionKeyPrefix + "run", value: []byte("{}"), owner: tenant}))
	store("worker", tenant, message.Meta{Queue: stage}, &DedupKey{name: dedupName{1}})
	store("", 0, message.Meta{Queue: stage, RecordKind: uint8(RecordResult), Owner: tenant}, nil)
	store("", 0, message.Meta{Queue: jobs, FinalState: uint8(Acknowledged), Owner: tenant}, nil)
	first := store("first", 0, message.Meta{Queue: jobs}, nil)
	store("second", 0, message.Meta{Queue: jobs, Error: strings.Repeat("x", 500)}, nil)
	m.commit(t, shard, 1, appendRecord(nil, &record{kind: KindSettle, keys: []Key{first}}))

	before, after := &Ledger{state: m.replay(t, shard)}, &Ledger{state: m.reshard(t, 1).replay(t, "router-00")}
	now := time.Now().UnixNano()
	if got, want := after.LargestAccounts(now), before.LargestAccounts(now); !maps.Equal(got, want) || len(got) != 3 {
		t.Errorf("got the accounts %v, want three: %v", got, want)
	}
}
