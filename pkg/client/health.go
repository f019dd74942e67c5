package client

import (
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// CheckLive returns an error if only a restart can make the client work again: its credentials were revoked or have
// expired, or handlers that ignore their timeout occupy all of a subscription's Concurrency. It does not block, and
// suits a liveness probe.
func (c *Client) CheckLive() error {
	if err := c.Err(); protocol.CodeOf(err) == protocol.CodeForbidden {
		return err
	}
	for _, w := range c.session.consumers() {
		if w.line.isHung(w.intake) {
			return protocol.Errorf(protocol.CodeUnavailable, "all handlers of %s are still running after their timeout", w.source())
		}
	}
	return nil
}

// CheckReady is like CheckLive, but also returns UNAVAILABLE while the client is closing or disconnected, or one of its
// subscriptions or functions is not registered. It suits a readiness probe.
func (c *Client) CheckReady() error {
	if err := c.checkOpen(); err != nil {
		return err
	}
	if !c.online.isOpen.Load() {
		return protocol.Errorf(protocol.CodeUnavailable, "not connected to the mesh")
	}
	for _, w := range c.session.consumers() {
		if !w.ready.isOpen.Load() {
			return protocol.Errorf(protocol.CodeUnavailable, "%s is not registered", w.source())
		}
	}
	return c.CheckLive()
}

// consumers returns the workers of all subscriptions and functions.
func (p *session) consumers() []*Worker {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := slices.Clone(p.workers)
	for _, f := range p.functions {
		all = append(all, f.jobs)
	}
	return all
}
