package ledger

import (
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
)

// EndJob returns the message.HeaderEndJob of e's message, or "". It stays in memory, so that any removal of a job can
// store its on_end job in the same commit.
func (l *Ledger) EndJob(e *Entry) string { return l.endJobs.get(e.Key) }

// HasEndJob reports whether Ledger.EndJob returns a value for e.
func (e *Entry) HasEndJob() bool { return e.flags.has(flagEndJob) }

func (s *state) addEndJob(e *Entry, m *message.Summary) {
	if m.EndJob != "" {
		e.flags |= flagEndJob
		s.endJobs.set(e.Key, m.EndJob)
		s.chargeEndJob(e, 1)
	}
}

func (s *state) removeEndJob(e *Entry) {
	if e.HasEndJob() {
		s.chargeEndJob(e, -1)
		s.endJobs.remove(e.Key)
		e.flags &^= flagEndJob
	}
}

// chargeEndJob also covers the entry that the on_end job will be, because no quota is checked when that is stored.
func (s *state) chargeEndJob(e *Entry, sign int64) {
	memory := sign * (memoryPerMessage + int64(len(s.endJobs.get(e.Key))))
	s.endJobMemory += memory
	s.accounts.add(e.publisher, wire.Usage{Memory: memory})
}
