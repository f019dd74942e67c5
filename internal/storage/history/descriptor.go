package history

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"

	"github.com/waybill-mq/waybill/internal/storage/pbwire"
)

// KeyPrefix starts the metadata key of every descriptor.
const KeyPrefix = "history/"

// Group is what all items of a batch have in common.
type Group struct {
	Application string
	// Queue is the queue of results. It is empty for executions.
	Queue string
	// Owner is the message.PublisherHash of the user who is charged.
	Owner uint32
}

// Entry is the part of an item that stays in memory. Times are in Unix milliseconds.
type Entry struct {
	// Key is the id of an execution, or the 16 bytes of a message id.
	Key string
	// State is a number below 8 by which a Page can select.
	State                   uint8
	Started, Ended, Expires int64
	// Labels, in the form of protocol.Labels.String, and Brief are empty in the result of Archive.Find.
	Labels string
	Brief  Brief

	position int // of its value in the batch, or noValue
}

// Brief is the part of a value that a listing shows. A page in the order of random keys would otherwise read one batch for each
// row. A batch drops the briefs that do not fit, and the listing must then read their values.
type Brief struct {
	// Shared is likely to be the same for many items of a batch, which stores it once. It is empty if there is no brief.
	Shared string
	// Own is short, because it takes memory for each item.
	Own string
}

// noValue is the position of a pruned execution whose id must stay taken for a while.
const noValue = -1

// part identifies one message of a batch. The checksum also tells it from a message that has got the same sequence after
// the stream was lost.
type part struct{ seq, sum, size uint64 }

// descriptor is the content of a batch's metadata entry:
//
//	message Descriptor { string application = 1; string queue = 2; uint32 owner = 3; repeated uint64 parts = 4; bytes table = 5; }
//
// Each part takes three numbers. The table is the last field, and a tombstone has none.
type descriptor struct {
	Group

	parts []part
	table table
}

func (d *descriptor) key() string {
	return fmt.Sprintf("%s%d-%x", KeyPrefix, d.parts[0].seq, d.parts[0].sum)
}

func (d *descriptor) encode() []byte {
	numbers := make([]uint64, 0, 3*len(d.parts))
	for _, p := range d.parts {
		numbers = append(numbers, p.seq, p.sum, p.size)
	}
	b := pbwire.AppendString(nil, 1, d.Application)
	b = pbwire.AppendString(b, 2, d.Queue)
	b = pbwire.AppendUint(b, 3, uint64(d.Owner))
	b = pbwire.AppendVarints(b, 4, numbers)
	return pbwire.AppendString(b, 5, d.table)
}

var errInvalidDescriptor = errors.New("invalid descriptor of a history batch")

// decodeDescriptor returns a descriptor whose table aliases b.
func decodeDescriptor(b []byte) (d descriptor, _ error) {
	var numbers []uint64
	f := pbwire.NewReader(b)
	for f.Next() {
		switch f.Num {
		case 1:
			d.Application = string(f.Slice())
		case 2:
			d.Queue = string(f.Slice())
		case 3:
			d.Owner = f.Uint32()
		case 4:
			numbers = f.Uints(numbers)
		case 5:
			d.table = f.Slice()
		}
	}
	for ; len(numbers) >= 3; numbers = numbers[3:] {
		d.parts = append(d.parts, part{numbers[0], numbers[1], numbers[2]})
	}
	if f.Err != nil || len(d.parts) == 0 || !bytes.HasSuffix(b, d.table) || !d.table.isValid() {
		return descriptor{}, cmp.Or(f.Err, errInvalidDescriptor)
	}
	return d, nil
}
