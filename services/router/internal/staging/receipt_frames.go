package staging

import (
	"strings"

	"github.com/waybill-mq/waybill/pkg/x/frame"
)

// receiptFrames collects the receipts of publishes that arrived in frames, in one frame per producer.
type receiptFrames struct {
	byProducer map[string]*[]byte
	spare      []*[]byte
}

// maxSpareReceiptFrames limits the buffers that a shard keeps for reuse.
const maxSpareReceiptFrames = 4

func (f *receiptFrames) isEmpty() bool { return len(f.byProducer) == 0 }

func (f *receiptFrames) has(producer string) bool { return f.byProducer[producer] != nil }

// add appends the receipt of p to its producer's frame. It first passes that frame to send if it is full.
func (f *receiptFrames) add(p *Publication, receipt []byte, send func(subject string, data []byte)) {
	producer, requestID := p.Stamp.Producer, p.Reply[strings.LastIndexByte(p.Reply, '.')+1:]
	b := f.byProducer[producer]
	if b == nil {
		b = f.begin(producer)
	}
	if len(*b)+frame.ReceiptSize(requestID, receipt) > frame.MaxPublishesSize {
		send(producer+"."+frame.ReceiptsToken, *b)
		*b = (*b)[:0]
	}
	*b = frame.AppendReceipt(*b, requestID, receipt)
}

func (f *receiptFrames) begin(producer string) (b *[]byte) {
	if n := len(f.spare); n > 0 {
		b, f.spare = f.spare[n-1], f.spare[:n-1]
	} else {
		b = new([]byte)
	}
	if f.byProducer == nil {
		f.byProducer = make(map[string]*[]byte)
	}
	f.byProducer[producer] = b
	return b
}

// flush passes all frames to send, which must not retain them.
func (f *receiptFrames) flush(send func(subject string, data []byte)) {
	for producer, b := range f.byProducer {
		send(producer+"."+frame.ReceiptsToken, *b)
		if len(f.spare) < maxSpareReceiptFrames {
			*b = (*b)[:0]
			f.spare = append(f.spare, b)
		}
	}
	clear(f.byProducer)
}
