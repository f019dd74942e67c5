package mesh

import (
	"sync"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// maxConcurrentPerUser is the part of maxConcurrent that one user's requests may occupy.
	maxConcurrentPerUser = 32
	// maxPendingBytesPerUser limits the memory of one user's unfinished requests to one endpoint.
	maxPendingBytesPerUser = 32 << 20
	// requestOverhead approximates the memory of a waiting request, apart from its message.
	requestOverhead = 8 << 10
)

// userSlots queues the requests to an endpoint separately for each user, so that a flood from one
// user delays only that user's requests. It is safe for concurrent use.
type userSlots struct {
	mu     sync.Mutex
	queues map[string]*userQueue // of the users that have unfinished requests
}

type userQueue struct {
	running chan struct{} // has an element for each running request
	bytes   int           // guarded by userSlots.mu
}

// enqueue accepts a request of size bytes. The caller must call run once, which waits until the user
// has a free slot and then calls serve, which must call release once.
// enqueue returns UNAVAILABLE if the user's queue is full.
func (u *userSlots) enqueue(user string, size int) (run func(serve func(release func())), err error) {
	size += requestOverhead
	u.mu.Lock()
	defer u.mu.Unlock()
	q := u.queues[user]
	if q == nil {
		q = &userQueue{running: make(chan struct{}, maxConcurrentPerUser)}
		u.queues[user] = q
	}
	if q.bytes >= maxPendingBytesPerUser {
		return nil, protocol.Errorf(protocol.CodeUnavailable, "user %s has too many unfinished requests of this kind; this one was not processed: wait for replies before sending more", user)
	}
	q.bytes += size
	return func(serve func(release func())) {
		q.running <- struct{}{}
		serve(func() { <-q.running })
		u.mu.Lock()
		defer u.mu.Unlock()
		if q.bytes -= size; q.bytes == 0 {
			delete(u.queues, user)
		}
	}, nil
}
