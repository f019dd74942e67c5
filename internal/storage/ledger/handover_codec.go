package ledger

import (
	"errors"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/storage/pbwire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// batchVersion is the version of the wire format for handovers, which are numbered message
// transfers between ledgers that are sent in batches.
const batchVersion = 1

// handoverReply is the destination's reply to a batch.
type handoverReply struct {
	refusals map[uint64]refusal // by handover number; 0 refuses the whole batch
}

type refusal struct {
	number uint64
	code   string
	text   string
}

func (a handoverReply) accepted(number uint64) bool {
	_, all := a.refusals[0]
	_, one := a.refusals[number]
	return !all && !one
}

func encodeHandoverReply(refusals []refusal) []byte {
	b := pbwire.AppendUint(nil, 1, batchVersion)
	for _, r := range refusals {
		var start int
		b, start = pbwire.BeginNested(b, 2)
		b = pbwire.AppendUint(b, 1, r.number)
		b = pbwire.AppendString(b, 2, r.code)
		b = pbwire.AppendString(b, 3, r.text)
		b = pbwire.EndNested(b, start)
	}
	return b
}

var errMalformedReply = errors.New("ledger: malformed reply to a message transfer between shards")

func decodeHandoverReply(raw []byte) (a handoverReply, err error) {
	a.refusals = map[uint64]refusal{}
	version := uint64(0)
	f := pbwire.NewReader(raw)
	for f.Next() {
		switch f.Num {
		case 1:
			version = f.Uint()
		case 2:
			r := decodeRefusal(&f)
			a.refusals[r.number] = r
		}
	}
	if f.Err != nil || version != batchVersion {
		return a, errMalformedReply
	}
	return a, nil
}

func decodeRefusal(f *pbwire.Reader) (r refusal) {
	w := pbwire.NewReader(f.Slice())
	for w.Next() {
		switch w.Num {
		case 1:
			r.number = w.Uint()
		case 2:
			r.code = string(w.Slice())
		case 3:
			r.text = string(w.Slice())
		}
	}
	if w.Err != nil {
		f.Fail(w.Err)
	}
	return r
}

// item is one message of an incoming batch.
type item struct {
	number  uint64
	message *message.Message
	meta    message.Meta
}

type decodedBatch struct {
	sender    string
	watermark uint64
	items     []item
}

func decodeBatch(raw []byte) (b decodedBatch, err error) {
	items := 0
	for f := pbwire.NewReader(raw); f.Next(); {
		if f.Num == 4 {
			items++
		}
	}
	b.items = make([]item, 0, items)
	version := uint64(0)
	f := pbwire.NewReader(raw)
	for f.Next() {
		switch f.Num {
		case 1:
			version = f.Uint()
		case 2:
			b.sender = string(f.Slice())
		case 3:
			b.watermark = f.Uint()
		case 4:
			it, err := decodeItem(f.Slice())
			if err != nil {
				return b, err
			}
			b.items = append(b.items, it)
		}
	}
	if f.Err != nil {
		return b, f.Err
	}
	if version != batchVersion || b.sender == "" || b.watermark == 0 {
		return b, errBatch
	}
	return b, nil
}

var errBatch = protocol.Errorf(protocol.CodeInvalidArgs, "batch of transferred messages has an unsupported version or lacks the sender or the number of its oldest unfinished transfer")

func decodeItem(raw []byte) (it item, err error) {
	f := pbwire.NewReader(raw)
	for f.Next() && err == nil {
		switch f.Num {
		case 1:
			it.number = f.Uint()
		case 2:
			it.message, err = message.Decode(f.Slice())
		case 3:
			it.meta, err = message.DecodeMeta(f.Slice(), message.NoIntern)
		}
	}
	switch {
	case err != nil:
		return it, err
	case f.Err != nil:
		return it, f.Err
	case it.number == 0 || it.message == nil:
		return it, errItem
	}
	return it, nil
}

var errItem = protocol.Errorf(protocol.CodeInvalidArgs, "item in a batch of transferred messages lacks its transfer number or message")
