package ledger

import "github.com/waybill-mq/waybill/internal/wire"

// largePublisherDivisor selects the publishers with at least 1/256 of the usage of all publishers.
const largePublisherDivisor = 256

// publishers holds the usage that each publisher has caused, by message.PublisherHash. Each entry
// counts its full size even if it shares its body, because a retry or a dead letter stores a copy.
type publishers map[uint32]wire.Usage

func (p publishers) addEntry(e *Entry) {
	if e.publisher == 0 {
		return
	}
	usage := EstimateUsage(1, int64(e.Size))
	if e.Queue.creator == 0 {
		e.Queue.creator = e.publisher
		usage.Memory += memoryPerQueue
	}
	p.add(e.publisher, usage)
}

func (p publishers) removeEntry(e *Entry) { p.add(e.publisher, EstimateUsage(-1, -int64(e.Size))) }

func (p publishers) removeQueue(q *Queue) { p.add(q.creator, wire.Usage{Memory: -memoryPerQueue}) }

func (p publishers) add(publisher uint32, change wire.Usage) {
	if publisher == 0 {
		return
	}
	if usage := p[publisher].Add(change); usage != (wire.Usage{}) {
		p[publisher] = usage
	} else {
		delete(p, publisher)
	}
}

// PublisherUsage returns the usage of the messages and queues of the publisher with the given
// message.PublisherHash.
func (l *Ledger) PublisherUsage(publisher uint32) wire.Usage { return l.publishers[publisher] }

// LargestPublishers returns the usage of each publisher that has at least 1/256 of the memory or
// storage of all publishers, by message.PublisherHash.
func (l *Ledger) LargestPublishers() map[uint32]wire.Usage {
	var total wire.Usage
	for _, usage := range l.publishers {
		total = total.Add(usage)
	}
	largest := map[uint32]wire.Usage{}
	for publisher, usage := range l.publishers {
		if usage.Memory*largePublisherDivisor > total.Memory || usage.Storage*largePublisherDivisor > total.Storage {
			largest[publisher] = usage
		}
	}
	return largest
}
