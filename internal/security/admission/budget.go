package admission

import (
	"context"
	"sync"

	"golang.org/x/sync/semaphore"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// maxRunning and maxRunningPerUser limit the running requests of one endpoint.
	maxRunning, maxRunningPerUser = 256, 32
	// runningBytes limits the cost of the running requests of all endpoints. One user can hold userBytes of it.
	runningBytes, userBytes = 64 << 20, 32 << 20
	// keptBytes limits what all users' unfinished requests keep while they are queued or parked. A user can keep as much
	// as remains free, so that there is always room for another. unauthenticatedKeptBytes applies without users.
	keptBytes, unauthenticatedKeptBytes = 64 << 20, 128 << 20
	// smallBytes is the cost up to which a request needs no memory from the budget, so that large ones cannot delay it.
	smallBytes = 64 << 10
	// minKeptBytes is the least charge for an unfinished request, which limits their number.
	minKeptBytes = 8 << 10
	// copies is how often the text of a request or reply is in memory while it is decoded or encoded.
	copies = 4
)

// Budget admits the requests of one service instance. A request is queued, running or parked. It is refused if too many
// are unfinished, and otherwise waits until it may run. A flood from one user therefore affects only that user.
//
// A running request must not wait for another request of the same Budget. A Budget is safe for concurrent use.
type Budget struct {
	memory *semaphore.Weighted

	mu        sync.Mutex
	kept      int64
	endpoints map[string]*semaphore.Weighted
	accounts  map[string]*account // of the users that have unfinished requests
}

// account holds one user's unfinished requests.
type account struct {
	memory *semaphore.Weighted
	kept   int64
	usage  map[string]*endpointUsage // by endpoint
}

// endpointUsage holds one user's unfinished requests to one endpoint.
type endpointUsage struct {
	slots    *semaphore.Weighted
	requests int
	// largestReply predicts the size of the next reply, which is unknown until it has been built.
	largestReply int64
}

// NewBudget returns an unused budget.
func NewBudget() *Budget {
	return &Budget{memory: semaphore.NewWeighted(runningBytes), endpoints: map[string]*semaphore.Weighted{}, accounts: map[string]*account{}}
}

// Ticket is one request's place in a Budget. It is not safe for concurrent use.
type Ticket struct {
	budget         *Budget
	endpoint, user string
	slots          *semaphore.Weighted // of the endpoint
	account        *account
	usage          *endpointUsage

	cost int64 // of the request, without its reply
	kept int64 // the part of Budget.kept that it holds
	held []claim
}

// claim is a part of a semaphore.
type claim struct {
	of *semaphore.Weighted
	n  int64
}

// Enter queues a request with size bytes of text. It does not block. The caller must call Leave, unless Enter returns
// UNAVAILABLE because the queue is full.
//
// An empty user stands for all services and unauthenticated clients. It can use the whole budget, and is never refused.
func (b *Budget) Enter(endpoint, user string, size int) (*Ticket, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	memory, slots := int64(userBytes), int64(maxRunningPerUser)
	if user == "" {
		memory, slots = runningBytes, maxRunning
	}
	if b.endpoints[endpoint] == nil {
		b.endpoints[endpoint] = semaphore.NewWeighted(maxRunning)
	}
	a := b.accounts[user]
	if a == nil {
		a = &account{memory: semaphore.NewWeighted(memory), usage: map[string]*endpointUsage{}}
		b.accounts[user] = a
	}
	if a.usage[endpoint] == nil {
		a.usage[endpoint] = &endpointUsage{slots: semaphore.NewWeighted(slots)}
	}
	t := &Ticket{budget: b, endpoint: endpoint, user: user, slots: b.endpoints[endpoint], account: a, usage: a.usage[endpoint], cost: copies * int64(size)}
	t.usage.requests++
	switch kept := max(int64(size), minKeptBytes); {
	case user == "":
	case t.cost <= smallBytes && t.usage.requests <= maxRunningPerUser: // a flood of one endpoint must not block the others
		t.setKeptLocked(kept)
	case !t.tryKeepLocked(kept):
		t.leaveLocked()
		return nil, protocol.Errorf(protocol.CodeUnavailable, "user %s has too many unfinished requests; this one was not processed: wait for replies before sending more", user)
	}
	return t, nil
}

// tryKeepLocked sets t.kept to n, unless that is an increase and there is no room. It reports whether it did.
func (t *Ticket) tryKeepLocked(n int64) bool {
	limit := keptBytes - t.budget.kept
	if t.user == "" {
		limit = unauthenticatedKeptBytes
	}
	if n > t.kept && t.account.kept >= limit {
		return false
	}
	t.setKeptLocked(n)
	return true
}

func (t *Ticket) setKeptLocked(n int64) {
	t.budget.kept += n - t.kept
	t.account.kept += n - t.kept
	t.kept = n
}

// Run waits until the request may run, or returns the error of ctx. structure is the result of Measure.
func (t *Ticket) Run(ctx context.Context, structure int64) error {
	t.cost += structure
	if err := t.acquire(ctx, claim{t.usage.slots, 1}); err != nil {
		return err
	}
	t.budget.mu.Lock()
	cost := min(t.cost+copies*t.usage.largestReply, userBytes)
	t.budget.mu.Unlock()
	if cost > smallBytes {
		if err := t.acquire(ctx, claim{t.account.memory, cost}, claim{t.budget.memory, cost}); err != nil {
			return err
		}
	}
	return t.acquire(ctx, claim{t.slots, 1})
}

func (t *Ticket) acquire(ctx context.Context, claims ...claim) error {
	for _, c := range claims {
		if err := c.of.Acquire(ctx, c.n); err != nil {
			return err
		}
		t.held = append(t.held, c)
	}
	return nil
}

func (t *Ticket) release() {
	for _, c := range t.held {
		c.of.Release(c.n)
	}
	t.held = t.held[:0]
}

// Park calls wait, during which the request does not count as running, unless too many are parked. It then waits like Run.
// The caller must keep no large reply during the wait, and must build its reply after Park has returned.
func (t *Ticket) Park(ctx context.Context, wait func()) error {
	isParked := t.Retire(0)
	wait()
	if !isParked {
		return nil
	}
	return t.Run(ctx, 0)
}

// Retire stops counting the request as running, and lets it keep size bytes in addition to its own cost. It reports
// whether there was room. If not, the request is unchanged.
func (t *Ticket) Retire(size int) bool {
	t.budget.mu.Lock()
	defer t.budget.mu.Unlock()
	if !t.tryKeepLocked(max(t.cost+int64(size), minKeptBytes)) {
		return false
	}
	t.release()
	return true
}

// Replying must be called before a reply of size bytes is sent. While the user has unfinished requests to the endpoint,
// they are charged for a reply of that size.
func (t *Ticket) Replying(size int) {
	t.budget.mu.Lock()
	defer t.budget.mu.Unlock()
	t.usage.largestReply = max(t.usage.largestReply, int64(size))
}

// Leave ends the request. It must be called after the reply was sent.
func (t *Ticket) Leave() {
	t.budget.mu.Lock()
	defer t.budget.mu.Unlock()
	t.leaveLocked()
}

func (t *Ticket) leaveLocked() {
	t.release()
	t.setKeptLocked(0)
	t.usage.requests--
	if t.usage.requests == 0 {
		delete(t.account.usage, t.endpoint)
	}
	if len(t.account.usage) == 0 {
		delete(t.budget.accounts, t.user)
	}
}
