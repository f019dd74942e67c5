package ledger

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
	"github.com/waybill-mq/waybill/internal/storage/message"
)

// cutModel writes the logs of four ledgers that hand messages over to each other. It records
// independently of the logs which frame depends on which.
type cutModel struct {
	random    *rand.Rand
	streams   map[string][]jslog.Message
	ordinals  map[string]uint64
	numbers   map[pairID]uint64
	handovers []*modelHandover
}

type modelHandover struct {
	pairID
	number uint64
	key    Key
	steps  []position // decide, accept and done, as far as they have happened
}

var (
	modelLedgers = []string{"a-0", "a-1", "b-0", "c-0"}
	modelStreams = []string{"a", "b", "c"}
)

func newCutModel(seed uint64) *cutModel {
	return &cutModel{
		random: rand.New(rand.NewPCG(seed, 0)), streams: map[string][]jslog.Message{},
		ordinals: map[string]uint64{}, numbers: map[pairID]uint64{},
	}
}

func (m *cutModel) commit(ledger string, record []byte) position {
	m.ordinals[ledger]++
	stream := ledger[:1]
	seq := uint64(len(m.streams[stream]) + 1)
	frame := appendFrameHeader(nil, &header{ledger: ledger, epoch: 1, first: m.ordinals[ledger], count: 1, lowWatermark: 1})
	m.streams[stream] = append(m.streams[stream], jslog.Message{Seq: seq, Data: sealFrame(append(frame, record...))})
	return position{stream, seq}
}

// advance starts new handovers, or continues unfinished ones in any order.
func (m *cutModel) advance(steps int) {
	meta := message.Meta{Queue: "q"}
	for range steps {
		open := slices.DeleteFunc(slices.Clone(m.handovers), func(h *modelHandover) bool { return len(h.steps) == 3 })
		i := m.random.IntN(len(open) + 1)
		if i == len(open) {
			order := m.random.Perm(len(modelLedgers))
			id := pairID{modelLedgers[order[0]], modelLedgers[order[1]]}
			m.numbers[id]++
			h := &modelHandover{pairID: id, number: m.numbers[id], key: Key(len(m.handovers) + 1)}
			h.steps = []position{m.commit(h.from, appendRecord(nil, &record{kind: KindDecide, key: h.key, meta: &meta, dest: h.to, number: h.number}))}
			m.handovers = append(m.handovers, h)
			continue
		}
		h := open[i]
		if len(h.steps) == 2 {
			h.steps = append(h.steps, m.commit(h.from, appendRecord(nil, &record{kind: KindDone, keys: []Key{h.key}})))
			continue
		}
		oldest := open[slices.IndexFunc(open, func(o *modelHandover) bool { return o.pairID == h.pairID })]
		from := &origin{sender: h.from, number: h.number, watermark: oldest.number}
		h.steps = append(h.steps, m.commit(h.to, appendAccept(nil, &message.Message{}, []message.Meta{meta}, from, nil, 0)))
	}
}

// readEnds reads the end of each stream while the ledgers keep working.
func (m *cutModel) readEnds() map[string]uint64 {
	ends := map[string]uint64{}
	for _, i := range m.random.Perm(len(modelStreams)) {
		m.advance(m.random.IntN(8))
		ends[modelStreams[i]] = uint64(len(m.streams[modelStreams[i]]))
	}
	return ends
}

func (m *cutModel) isConsistent(ends map[string]uint64) bool {
	for _, h := range m.handovers {
		for i := 1; i < len(h.steps); i++ {
			if step, cause := h.steps[i], h.steps[i-1]; step.seq <= ends[step.stream] && cause.seq > ends[cause.stream] {
				return false
			}
		}
	}
	return true
}

// largestConsistent tries every combination of prefixes. It returns nil if none is consistent.
func (m *cutModel) largestConsistent(start, end map[string]uint64) (best map[string]uint64) {
	for a := start["a"]; a <= end["a"]; a++ {
		for b := start["b"]; b <= end["b"]; b++ {
			for c := start["c"]; c <= end["c"]; c++ {
				if ends := map[string]uint64{"a": a, "b": b, "c": c}; m.isConsistent(ends) && a+b+c >= best["a"]+best["b"]+best["c"] {
					best = ends
				}
			}
		}
	}
	return best
}

func (m *cutModel) cut(start, end map[string]uint64) (map[string]uint64, error) {
	var c Cut
	for _, name := range modelStreams {
		r := Range{Stream: name, First: 1, Start: start[name], End: end[name], Frames: end[name]}
		err := c.Scan(r, func(from uint64) ([]jslog.Message, error) {
			rest := slices.DeleteFunc(slices.Clone(m.streams[name]), func(f jslog.Message) bool { return f.Seq < from })
			return rest[:min(len(rest), 1+m.random.IntN(20))], nil
		}, func([]jslog.Message) error { return nil })
		if err != nil {
			return nil, err
		}
	}
	return c.Ends()
}

func TestCut_FindsLargestConsistentState(t *testing.T) {
	trimmed := 0
	for seed := range uint64(300) {
		m := newCutModel(seed)
		m.advance(40)
		start := m.readEnds()
		end := m.readEnds()
		m.advance(10)
		got, err := m.cut(start, end)
		if want := m.largestConsistent(start, end); err != nil || want == nil || !maps.Equal(got, want) {
			t.Fatalf("seed %d, from %v to %v: got %v, %v; want %v", seed, start, end, got, err, want)
		}
		if !maps.Equal(got, end) {
			trimmed++
		}
	}
	if trimmed < 100 {
		t.Errorf("got %d runs in which frames were dropped, want at least 100", trimmed)
	}
}

// Independent snapshots are ranges without a common instant. A reused handover number must always be
// detected, and a consistent state must never be refused.
func TestCut_RefusesIndependentSnapshots(t *testing.T) {
	for seed := range uint64(300) {
		m := newCutModel(seed)
		m.advance(40)
		ends := m.readEnds()
		reusesNumber := slices.ContainsFunc(m.handovers, func(h *modelHandover) bool {
			return len(h.steps) > 1 && h.steps[1].seq <= ends[h.steps[1].stream] && h.steps[0].seq > ends[h.steps[0].stream]
		})
		_, err := m.cut(ends, ends)
		if _, refused := errors.AsType[*CorruptionError](err); reusesNumber && !refused || m.isConsistent(ends) && err != nil {
			t.Fatalf("seed %d: got %v for snapshots that are consistent: %t, reuse a number: %t", seed, err, m.isConsistent(ends), reusesNumber)
		}
	}
}

func TestCut_ReportsMissingFrames(t *testing.T) {
	m := newCutModel(1)
	m.advance(60)
	ends := m.readEnds()
	m.advance(60)
	frames := m.streams["a"]

	m.streams["a"] = frames[3:]
	if _, err := m.cut(ends, ends); !errors.Is(err, ErrIncomplete) {
		t.Errorf("purged frames: got %v, want ErrIncomplete", err)
	}
	m.streams["a"], frames[2].Data = frames, []byte("damaged")
	if _, err := m.cut(ends, ends); !errors.As(err, new(*CorruptionError)) {
		t.Errorf("damaged frame: got %v, want a CorruptionError", err)
	}
}

// Compaction rewrites an unfinished handover and purges its original record after the ranges were read.
func TestScanStreams_StartsOverAfterPurge(t *testing.T) {
	m, meta := newCutModel(0), message.Meta{Queue: "q"}
	for _, n := range []uint64{1, 2} {
		m.commit("a-0", appendRecord(nil, &record{kind: KindDecide, key: Key(n), meta: &meta, dest: "b-0", number: n}))
	}
	readRanges := func() ([]Range, error) {
		frames := m.streams["a"]
		last := frames[len(frames)-1].Seq
		return []Range{{Stream: "a", First: frames[0].Seq, Start: last, End: last, Frames: uint64(len(frames))}}, nil
	}
	compact := sync.OnceFunc(func() {
		m.commit("a-0", appendRewrite(nil, nil, []encodedRecipient{{key: 1, meta: []byte{}, out: &handover{dest: "b-0", number: 1}}}))
		m.streams["a"] = m.streams["a"][1:]
	})
	cut, complete, err := scanStreams(readRanges, func(string, uint64) ([]jslog.Message, error) {
		compact()
		return slices.Clone(m.streams["a"]), nil
	}, true)
	if err != nil {
		t.Fatal(err)
	}
	if got := cut.mismatches(cut.trim()); len(got) > 0 || !complete {
		t.Errorf("got mismatches %+v and a complete scan: %t; want none and true", got, complete)
	}
}

func TestHoldCompaction_SuspendsSweepsUntilItExpires(t *testing.T) {
	nc := jslogtest.Connect(t, jslogtest.RunServer(t, t.TempDir()).ClientURL())
	j := Compactor{Conn: nc, Stream: "ABSENT", Interval: time.Hour}
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { j.Run(ctx) })
	meshtest.Eventually(t, "the hold", func() bool { return HoldCompaction(nc) == nil && j.heldUntil.Load() != nil })
	stop()
	running.Wait()

	held := Compactor{Conn: nc, Stream: "ABSENT"} // a sweep that sends a request fails
	held.hold(time.Now().Add(time.Hour))
	if err := held.Sweep(t.Context()); err != nil {
		t.Errorf("held sweep: got %v, want no request", err)
	}
	held.hold(time.Now().Add(-holdTime))
	if err := held.Sweep(t.Context()); err == nil {
		t.Error("sweep after the hold has expired: got no request, want one")
	}
}
