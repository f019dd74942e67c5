package delivery

import (
	"time"

	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// maxClaimDelay is the longest time for which a claim waits for the reports of other workers. Without a limit, one dead
// worker would delay the results of all others until its liveness timeout.
const maxClaimDelay = int64(time.Second)

// claimTable delays the outcomes of recovered messages until the other workers of their queues have reported.
//
// If a worker misses a failover, its messages are delivered again without a record in the log. After the next failover,
// the tokens of both deliveries are current. The first worker's outcome must then not release the messages that the
// second delivery holds back. The zero value is empty.
type claimTable struct {
	byQueue map[*queue.Queue][]claim // oldest first
	tokens  map[Token]bool
}

// claim is a worker's statement that it has finished a delivery of a previous shard owner.
type claim struct {
	token      Token
	receivedAt int64
	apply      func()
}

func (ct *claimTable) add(q *queue.Queue, c claim) {
	if ct.byQueue == nil {
		ct.byQueue, ct.tokens = make(map[*queue.Queue][]claim), make(map[Token]bool)
	}
	ct.byQueue[q], ct.tokens[c.token] = append(ct.byQueue[q], c), true
}

func (ct *claimTable) contains(t Token) bool { return ct.tokens[t] }

// applyUntil applies and removes the claims on the messages of q that were received no later than the given time.
func (ct *claimTable) applyUntil(q *queue.Queue, until int64) {
	for len(ct.byQueue[q]) > 0 && ct.byQueue[q][0].receivedAt <= until {
		c := ct.byQueue[q][0]
		if ct.byQueue[q] = ct.byQueue[q][1:]; len(ct.byQueue[q]) == 0 {
			delete(ct.byQueue, q)
		}
		delete(ct.tokens, c.token)
		c.apply()
	}
}
