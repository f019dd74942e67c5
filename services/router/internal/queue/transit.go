package queue

import (
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
)

// transit counts the messages that are entering or leaving a queue.
type transit struct {
	stagedBytes        int64
	staged, inHandover int32
	inFlight, deciding int32
	handovers          uint32
	// Scheduling counts the scheduled entries whose handover to the retry service is being committed.
	Scheduling int32
}

// Staged returns the number of publishes that are being committed.
func (t *transit) Staged() int64 { return int64(t.staged) }

// AddStaged counts publishes that are being committed. Negative values remove finished ones.
func (q *Queue) AddStaged(messages, bytes int64) {
	q.staged += int32(messages)
	q.stagedBytes += bytes
	q.backlogChanged()
}

// StoredUsage estimates the usage of the messages that StoredSize counts.
func (q *Queue) StoredUsage() wire.Usage {
	return q.Stored.Usage().Add(ledger.EstimateUsage(q.Staged(), q.stagedBytes))
}

// InFlight returns the number of unsettled deliveries at workers.
func (t *transit) InFlight() int { return int(t.inFlight) }

// Deciding returns the number of failed deliveries that await a retry decision.
func (t *transit) Deciding() int { return int(t.deciding) }

// BeginDecision counts a failed delivery as awaiting a retry decision.
func (t *transit) BeginDecision() { t.deciding++ }

// EndDecision reverses BeginDecision.
func (t *transit) EndDecision() { t.deciding-- }

// InHandover returns the number of entries that are being transferred to the retry or DLQ service.
func (t *transit) InHandover() int64 { return int64(t.inHandover) }

// Handovers returns the number of calls of BeginHandover. It may wrap around.
func (t *transit) Handovers() uint32 { return t.handovers }

// BeginHandover counts an entry that leaves for a delay, a dead-letter queue or another store.
func (t *transit) BeginHandover() {
	t.inHandover++
	t.handovers++
}

// ResumeHandover counts a handover that a previous owner of the shard began.
func (t *transit) ResumeHandover() { t.inHandover++ }

// EndHandover records that a handover has completed.
func (t *transit) EndHandover() { t.inHandover-- }

func (t *transit) hasMessagesInTransit() bool {
	return t.inFlight+t.deciding+t.Scheduling != 0 || t.staged != 0 || t.inHandover != 0
}
