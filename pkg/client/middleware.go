package client

import (
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Middleware wraps a Handler, for example to log, measure or authorize deliveries. The result of
// the returned Handler settles the delivery. To wrap a single subscription, pass m(h) as its handler.
type Middleware func(next Handler) Handler

// Use adds middleware to all of the client's subscriptions and to the jobs of its functions. The
// first middleware is the outermost, also across several Use options. Middleware runs inside the
// handler's span and timeout, and a panic in it fails the attempt.
//
// Direct calls of a function (see Call) have no Delivery and do not pass through middleware.
func Use(middleware ...Middleware) Option {
	return connectFunc(func(o *options) error {
		if slices.ContainsFunc(middleware, func(m Middleware) bool { return m == nil }) {
			return protocol.Errorf(protocol.CodeInvalidArgs, "a middleware is nil: remove it from client.Use")
		}
		o.middleware = append(o.middleware, middleware...)
		return nil
	})
}

// wrap applies middleware to h.
func wrap(h Handler, middleware []Middleware) Handler {
	for _, m := range slices.Backward(middleware) {
		h = m(h)
	}
	return h
}
