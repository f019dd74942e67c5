package mesh

import (
	"context"
	"strconv"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/security/admission"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Only services are trusted with these headers.
const (
	// headerDepth is the number of running requests that wait for this one, if there are any.
	headerDepth = "Waybill-Depth"
	// headerParked marks a request from ParkDuring.
	headerParked = "Waybill-Parked"
)

const (
	// maxDepth exceeds the length of any chain of requests.
	maxDepth = 8
	// headerOverhead approximates the memory of a decoded header, apart from its text.
	headerOverhead = 128
)

// budgets holds the budgets of one service instance. A request that another one waits for uses the budget of the next
// depth, so that requests cannot deadlock.
type budgets struct {
	byDepth [maxDepth + 1]*admission.Budget
	// internal is for the requests that services send on their own, which users must not delay.
	internal *admission.Budget
}

func newBudgets() *budgets {
	b := &budgets{internal: admission.NewBudget()}
	for i := range b.byDepth {
		b.byDepth[i] = admission.NewBudget()
	}
	return b
}

// admitted is the state of a request that has entered a budget.
type admitted struct {
	ticket         *admission.Ticket
	endpoint       *Subscription // nil for an HTTP request
	depth          uint64
	isCallerParked bool
}

type (
	admittedKey struct{} // has an *admitted
	parkedKey   struct{} // marks the context of ParkDuring's request
)

// enter queues m, a request of user. isPublic reports whether users can reach e.
func (b *budgets) enter(e *Subscription, isPublic bool, user string, m *nats.Msg) (_ *admitted, err error) {
	r := &admitted{endpoint: e}
	if depth := m.Header.Get(headerDepth); depth != "" && clientwire.UserOfInbox(m.Reply) == "" {
		r.depth, _ = strconv.ParseUint(depth, 10, 8) // 0 if it is malformed
		r.isCallerParked = m.Header.Get(headerParked) != ""
	}
	budget := b.byDepth[min(r.depth, maxDepth)]
	if r.depth == 0 && !isPublic {
		budget = b.internal
	}
	r.ticket, err = budget.Enter(e.subject, user, m.Size()+headerOverhead*len(m.Header))
	return r, err
}

// WithTicket returns the context for a request that the caller has admitted itself, such as an HTTP request. Park and
// the requests to services then treat it like the request of an Endpoint.
func WithTicket(ctx context.Context, t *admission.Ticket) context.Context {
	return context.WithValue(ctx, admittedKey{}, &admitted{ticket: t})
}

// TicketOf returns the ticket of the request that ctx belongs to, or nil.
func TicketOf(ctx context.Context) *admission.Ticket {
	if r, ok := ctx.Value(admittedKey{}).(*admitted); ok {
		return r.ticket
	}
	return nil
}

// setAdmissionHeaders adds the headers of a request that is sent on behalf of the one that ctx belongs to.
func setAdmissionHeaders(ctx context.Context, h nats.Header) {
	if r, ok := ctx.Value(admittedKey{}).(*admitted); ok {
		h.Set(headerDepth, strconv.FormatUint(r.depth+1, 10))
		if ctx.Value(parkedKey{}) != nil {
			h.Set(headerParked, "1")
		}
	}
}
