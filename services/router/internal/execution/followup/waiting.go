package followup

import "github.com/waybill-mq/waybill/internal/shard/quota"

// waitingMemory counts the bytes of a shard's waiting follow-ups. The zero value is empty.
type waitingMemory struct {
	total  int64
	byUser map[string]int64
}

func (w *waitingMemory) add(user string, bytes int64) {
	if w.byUser == nil {
		w.byUser = make(map[string]int64)
	}
	w.total += bytes
	w.byUser[user] += bytes
	if w.byUser[user] == 0 {
		delete(w.byUser, user)
	}
}

// isFull reports whether the follow-ups exceed maxWaitingBytes, and those of a user exceed its minimum share.
func (w *waitingMemory) isFull(user string) bool {
	return w.total > maxWaitingBytes && quota.MinimumShareRatio(w.byUser[user], w.total, maxWaitingBytes) > 1
}
