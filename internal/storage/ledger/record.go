package ledger

import (
	"encoding/binary"
	"fmt"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/storage/pbwire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// record is one state transition in a ledger's log. A record has the same effect whether it was
// just committed or is being replayed. An accept record stores a new message for one or more
// recipients (queues), each with its own delivery state (Meta). A rewrite record is a copy of such
// a message written by compaction.
type record struct {
	kind Kind
	raw  []byte // encoded message of a decoded accept or rewrite record
	message.Summary
	to     []recipient
	origin *origin // nil for a publish
	dedup  *DedupKey

	key          Key
	meta         *message.Meta
	dest         string
	number       uint64
	keys         []Key
	finalState   Counter // This counter is the outcome of a record that removes finished messages, or 0 if unspecified.
	owner        uint32  // see accounts
	settlement   *settlementInfo
	name         string
	value        []byte // nil means absent
	counts       *counters
	dedupEntries []dedupEntry
}

type recipient struct {
	key    Key
	meta   message.Meta
	raw    []byte // encoded Meta; set only by decoding
	dest   string
	number uint64
}

// origin identifies the handover (transfer from another ledger) that delivered a message.
type origin struct {
	sender            string
	number, watermark uint64
}

// isAdopted reports whether Ledger.Adopt imported the message from storage outside the ledgers.
func (o *origin) isAdopted() bool { return o.sender == "" }

type counters [NumCounters]uint64

// dedupEntry identifies the original publish for a deduplication key.
type dedupEntry struct {
	key DedupKey
	id  protocol.MessageID
	seq uint64
}

const (
	dedupEntryBytes = 40
	// maxDedupEntryBytes includes the number of the message in a publish slot.
	maxDedupEntryBytes = dedupEntryBytes + binary.MaxVarintLen64
)

// ordinals returns how many of the log's running record numbers the record uses: one per recipient
// for an accept record, and otherwise one.
func (r *record) ordinals() uint64 {
	if r.kind == KindAccept {
		return uint64(len(r.to))
	}
	return 1
}

// appendAccept encodes an accept record. It is separate from appendRecord because it is on the hot
// path.
func appendAccept(b []byte, m *message.Message, metas []message.Meta, o *origin, dedup *DedupKey, replaced Key) []byte {
	b, start := pbwire.BeginNested(b, fieldRecord)
	b = pbwire.AppendUint(b, 1, uint64(KindAccept))
	b = message.Append(b, m)
	for i := range metas {
		var to int
		b, to = pbwire.BeginNested(b, 3)
		b = message.AppendMeta(b, 2, &metas[i])
		b = pbwire.EndNested(b, to)
	}
	if o != nil {
		b = appendOrigin(b, o)
	}
	if dedup != nil {
		b = pbwire.AppendPresent(b, 5, dedup.name[:])
		b = pbwire.AppendUint(b, 9, dedup.number)
	}
	b = pbwire.AppendUint(b, 6, uint64(replaced))
	return pbwire.EndNested(b, start)
}

func appendOrigin(b []byte, o *origin) []byte {
	b, start := pbwire.BeginNested(b, 4)
	b = pbwire.AppendString(b, 1, o.sender)
	b = pbwire.AppendUint(b, 2, o.number)
	b = pbwire.AppendUint(b, 3, o.watermark)
	return pbwire.EndNested(b, start)
}

// encodedRecipient is a recipient of a rewrite record, with its Meta still encoded.
type encodedRecipient struct {
	key  Key
	meta []byte
	out  *handover
}

// appendRewrite encodes a rewrite record. It copies the message and Meta bytes verbatim to preserve
// fields added by newer versions.
func appendRewrite(b, encoded []byte, to []encodedRecipient) []byte {
	b, start := pbwire.BeginNested(b, fieldRecord)
	b = pbwire.AppendUint(b, 1, uint64(kindRewrite))
	b = pbwire.AppendPresent(b, 2, encoded)
	for i := range to {
		var pos int
		b, pos = pbwire.BeginNested(b, 3)
		b = pbwire.AppendUint(b, 1, uint64(to[i].key))
		b = pbwire.AppendPresent(b, 2, to[i].meta)
		if out := to[i].out; out != nil {
			b = pbwire.AppendString(b, 3, out.dest)
			b = pbwire.AppendUint(b, 4, out.number)
		}
		b = pbwire.EndNested(b, pos)
	}
	return pbwire.EndNested(b, start)
}

// appendRecord encodes any record other than an accept or rewrite record.
func appendRecord(b []byte, r *record) []byte {
	b, start := pbwire.BeginNested(b, fieldRecord)
	b = pbwire.AppendUint(b, 1, uint64(r.kind))
	b = pbwire.AppendUint(b, 6, uint64(r.key))
	if r.meta != nil {
		b = message.AppendMeta(b, 7, r.meta)
	}
	b = pbwire.AppendString(b, 8, r.dest)
	b = pbwire.AppendUint(b, 9, r.number)
	b = appendKeys(b, r.keys)
	b = pbwire.AppendString(b, 11, r.name)
	b = appendValue(b, r)
	if r.counts != nil {
		b = appendCounters(b, r.counts)
	}
	b = pbwire.AppendUint(b, 14, uint64(r.finalState))
	b = appendSettlementInfo(b, r.settlement)
	b = pbwire.AppendUint(b, 19, uint64(r.owner))
	return pbwire.EndNested(b, start)
}

func appendKeys(b []byte, keys []Key) []byte {
	if len(keys) == 0 {
		return b
	}
	b, start := pbwire.BeginNested(b, 10)
	last := Key(0)
	for _, k := range keys {
		b = protowire.AppendVarint(b, protowire.EncodeZigZag(int64(k-last)))
		last = k
	}
	return pbwire.EndNested(b, start)
}

func appendValue(b []byte, r *record) []byte {
	if r.kind == kindDedup {
		return appendDedupEntries(b, r.dedupEntries)
	}
	if r.value == nil {
		return b
	}
	return pbwire.AppendPresent(b, 12, r.value)
}

func appendDedupEntries(b []byte, seen []dedupEntry) []byte {
	b, start := pbwire.BeginNested(b, 12)
	for i := range seen {
		b = append(b, seen[i].key.name[:]...)
		b = append(b, seen[i].id[:]...)
		b = binary.LittleEndian.AppendUint64(b, seen[i].seq)
	}
	b = pbwire.EndNested(b, start)
	if !slices.ContainsFunc(seen, func(e dedupEntry) bool { return e.key.IsSlot() }) {
		return b
	}
	b, start = pbwire.BeginNested(b, 18)
	for i := range seen {
		b = protowire.AppendVarint(b, seen[i].key.number)
	}
	return pbwire.EndNested(b, start)
}

func appendCounters(b []byte, c *counters) []byte {
	b, start := pbwire.BeginNested(b, 13)
	for i, n := range c {
		if n > 0 {
			b = protowire.AppendVarint(b, uint64(i))
			b = protowire.AppendVarint(b, n)
		}
	}
	return pbwire.EndNested(b, start)
}

// decodeRecord decodes one record. The raw fields of the record and its recipients alias b.
func decodeRecord(b []byte, intern message.Interner) (r record, err error) {
	err = r.decode(b, intern)
	return r, err
}

// decode replaces r with the record in b. It reuses the memory of r.to.
func (r *record) decode(b []byte, intern message.Interner) (err error) {
	*r = record{to: r.to[:0]}
	var slotNumbers []uint64
	f := pbwire.NewReader(b)
	for f.Next() {
		switch f.Num {
		case 1:
			r.kind, err = decodeKind(&f)
		case 2:
			r.raw = f.Slice()
			r.Summary, err = message.DecodeSummary(r.raw)
		case 3:
			err = r.decodeRecipient(f.Slice(), intern)
		case 4:
			r.origin, err = decodeOrigin(f.Slice(), intern)
		case 5:
			r.dedup = &DedupKey{name: dedupName(f.Fixed(len(dedupName{})))}
		case 7:
			r.meta = new(message.Meta)
			*r.meta, err = message.DecodeMeta(f.Slice(), intern)
		case 18:
			slotNumbers = f.Uints(slotNumbers)
		default:
			r.decodePlain(&f, intern)
		}
		if err != nil {
			return err
		}
	}
	if err = f.Err; err == nil {
		err = r.check()
	}
	if err == nil {
		err = r.setSlotNumbers(slotNumbers)
	}
	return err
}

// setSlotNumbers completes the deduplication keys of a decoded record. numbers belongs to r.dedupEntries.
func (r *record) setSlotNumbers(numbers []uint64) error {
	if r.dedup != nil {
		r.dedup.number, r.number = r.number, 0
	}
	if len(numbers) > 0 && len(numbers) != len(r.dedupEntries) {
		return fmt.Errorf("log record that stores %d deduplication keys has %d slot numbers", len(r.dedupEntries), len(numbers))
	}
	for i, n := range numbers {
		r.dedupEntries[i].key.number = n
	}
	return nil
}

func (r *record) decodePlain(f *pbwire.Reader, intern message.Interner) {
	switch f.Num {
	case 6:
		r.key = Key(f.Uint())
	case 8:
		r.dest = intern(f.Slice())
	case 9:
		r.number = f.Uint()
	case 10:
		r.keys = decodeKeys(f)
	case 11:
		r.name = intern(f.Slice())
	case 12:
		r.value = append([]byte{}, f.Slice()...) // not nil, even if it is empty
	case 13:
		r.counts = decodeCounters(f)
	case 14:
		r.finalState = Counter(f.Uint())
	case 15, 16, 17:
		if r.settlement == nil {
			r.settlement = &settlementInfo{}
		}
		r.settlement.decode(f)
	case 19:
		r.owner = f.Uint32()
	}
}

func (r *record) decodeRecipient(b []byte, intern message.Interner) (err error) {
	var to recipient
	f := pbwire.NewReader(b)
	for f.Next() && err == nil {
		switch f.Num {
		case 1:
			to.key = Key(f.Uint())
		case 2:
			to.raw = f.Slice()
			to.meta, err = message.DecodeMeta(to.raw, intern)
		case 3:
			to.dest = intern(f.Slice())
		case 4:
			to.number = f.Uint()
		}
	}
	r.to = append(r.to, to)
	if err == nil {
		err = f.Err
	}
	return err
}

func decodeOrigin(b []byte, intern message.Interner) (*origin, error) {
	o := &origin{}
	f := pbwire.NewReader(b)
	for f.Next() {
		switch f.Num {
		case 1:
			o.sender = intern(f.Slice())
		case 2:
			o.number = f.Uint()
		case 3:
			o.watermark = f.Uint()
		}
	}
	return o, f.Err
}

func decodeKeys(f *pbwire.Reader) []Key {
	diffs := f.Uints(nil)
	keys := make([]Key, len(diffs))
	last := Key(0)
	for i, d := range diffs {
		last += Key(protowire.DecodeZigZag(d))
		keys[i] = last
	}
	return keys
}

// decodeCounters decodes counter pairs and ignores counters added by newer versions.
func decodeCounters(f *pbwire.Reader) *counters {
	c := &counters{}
	pairs := f.Uints(nil)
	for ; len(pairs) >= 2; pairs = pairs[2:] {
		if pairs[0] < uint64(NumCounters) {
			c[pairs[0]] = pairs[1]
		}
	}
	return c
}

// decodeKind decodes a record's kind. Its error wraps ErrNewerFormat if this build does not know the kind.
func decodeKind(f *pbwire.Reader) (Kind, error) {
	n := f.Uint()
	if n >= uint64(len(kinds)) || n > 0 && !kinds[n].known {
		return 0, fmt.Errorf("unknown record kind %d: %w", n, ErrNewerFormat)
	}
	return Kind(n), nil
}

// check rejects an incomplete record. Replay cannot continue past such a record.
func (r *record) check() error {
	switch r.kind {
	case KindAccept, kindRewrite:
		if r.raw == nil || len(r.to) == 0 {
			return fmt.Errorf("log record that stores a message lacks the message or its destination queues")
		}
	case kindDedup:
		return r.decodeDedupEntries()
	case kindSecret:
		if len(r.value) != len(Secret{}) {
			return fmt.Errorf("log record that stores the shard's secret key has an invalid length of %d bytes", len(r.value))
		}
	case kindCounts, kindCounters:
		if r.counts == nil {
			return fmt.Errorf("log record that updates queue counters has no values")
		}
	case KindUpdate, KindDecide:
		if r.meta == nil {
			return fmt.Errorf("log record that updates or transfers a message lacks the delivery state")
		}
	case 0:
		return fmt.Errorf("log record has no kind")
	default: // the other kinds have no required fields
	}
	return nil
}

func (r *record) decodeDedupEntries() error {
	if len(r.value)%dedupEntryBytes != 0 {
		return fmt.Errorf("log record that stores deduplication ids has an invalid length of %d bytes", len(r.value))
	}
	for b := r.value; len(b) > 0; b = b[dedupEntryBytes:] {
		r.dedupEntries = append(r.dedupEntries, dedupEntry{
			key: DedupKey{name: dedupName(b[:16])}, id: protocol.MessageID(b[16:32]), seq: binary.LittleEndian.Uint64(b[32:]),
		})
	}
	r.value = nil
	return nil
}
