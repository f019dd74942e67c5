package brokertest

import (
	"fmt"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// resultOfRetries checks that a status lists each failed attempt, while a job runs and once it has succeeded or died.
func (s *suite) resultOfRetries() {
	s.retryJobs(`{"result_ttl_ms": 3600000, "backoff_ms": 1}`)
}

// resultOfFIFORetries is like resultOfRetries for jobs that stay in their queue between attempts.
func (s *suite) resultOfFIFORetries() {
	s.retryJobs(`{"result_ttl_ms": 3600000, "backoff_ms": 1, "type": "fifo", "message_group_field": "session"}`)
}

func (s *suite) retryJobs(options string) {
	s.define(options)
	w := s.jobWorker("f")
	const earlier = "{1 failed first} {2 failed second}"
	for last, want := range map[protocol.Outcome]string{protocol.Acknowledged: earlier, protocol.Failed: earlier + " {3 failed third}"} {
		handle := s.jobHandle(s.enqueue("f", `{"session": "a"}`).MessageID)
		w.next().endWith(protocol.Failed, "first")
		w.next().endWith(protocol.Failed, "second")
		d := w.next()
		equal(s, "failed attempts of a running job", fmt.Sprint(s.messageStatus(handle).FailedAttempts), "["+earlier+"]")
		d.endWith(last, "third")
		equal(s, "failed attempts of a finished job", fmt.Sprint(s.awaitMessage(handle).FailedAttempts), "["+want+"]")
	}
}
