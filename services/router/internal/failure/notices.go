package failure

import (
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

const (
	// maxNotices limits the notices that wait for one application. The DLQ has all dead letters.
	maxNotices = 100
	// maxNoticeError limits the error text of a notice.
	maxNoticeError = 4 << 10
	// noticeTTL is how long a notice waits for a worker, which may have been killed by the message.
	noticeTTL      = int64(10 * time.Minute)
	noticeInterval = int64(250 * time.Millisecond)
)

// Notices sends a worker of an application the dead letters that no handler's error has caused, such as those of timeouts
// and lost workers. The worker logs them, so that its error tracker has every dead letter. A notice is sent at most once.
type Notices struct {
	Clock *clock.Tick
	Conn  shardenv.Conn
	// WorkerOf returns the id of a worker of the application that has been seen since the given time, or "".
	WorkerOf func(application string, since int64) string

	waiting map[string][]notice // by application, oldest first; none is empty
	nextAt  int64
}

type notice struct {
	clientwire.DeadLetterNotice

	at int64
}

// Add queues the notice of a dead letter, if that belongs to an application. m may be nil.
func (n *Notices) Add(e *broker.Entry, m *broker.Message, meta *broker.Meta) {
	application := scope.ApplicationOf(e.Queue.Name)
	if application == "" || len(n.waiting[application]) == maxNotices {
		return
	}
	added := notice{at: n.Clock.Now}
	added.MessageID, added.Queue, added.Function = e.ID.String(), e.Queue.Name, e.Function()
	added.Reason, added.Error, added.Attempt = meta.Reason, message.Truncate(meta.Error, maxNoticeError), e.Attempt
	if m != nil {
		added.Function = m.Function()
		added.Labels, _ = protocol.ParseLabels(m.Labels()) // the ingress has validated them
	}
	if n.waiting == nil {
		n.waiting = make(map[string][]notice)
	}
	n.waiting[application] = append(n.waiting[application], added)
}

// Tick sends the notices for which a worker has shown that it is alive, and drops those that have expired.
func (n *Notices) Tick() {
	if n.Clock.Now < n.NextDeadline() {
		return
	}
	n.nextAt = n.Clock.Now + noticeInterval
	for application, all := range n.waiting {
		all = slices.DeleteFunc(all, func(one notice) bool { return n.Clock.Now-one.at > noticeTTL })
		for len(all) > 0 {
			worker := n.WorkerOf(application, all[0].at)
			if worker == "" {
				break
			}
			_ = shardenv.PublishJSON(n.Conn, clientwire.WorkerSubject(worker, clientwire.VerbDeadLetter), "", all[0].DeadLetterNotice) // a log record is not worth a retry
			all = all[1:]
		}
		if n.waiting[application] = all; len(all) == 0 {
			delete(n.waiting, application)
		}
	}
}

// NextDeadline returns when Tick must run next.
func (n *Notices) NextDeadline() int64 {
	if len(n.waiting) == 0 {
		return clock.Never
	}
	return n.nextAt
}
