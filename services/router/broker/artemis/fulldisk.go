//go:build !no_artemis

package artemis

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// usesJolokia reports whether err, an error of the management connection, makes requests use admin_url.
func (b *Broker) usesJolokia(err error) bool {
	return b.jolokia != nil && errors.Is(err, driver.ErrFull)
}

// callJolokia sends requests through admin_url.
func (b *Broker) callJolokia(ctx context.Context, all ...request) ([]response, error) {
	replies, err := b.jolokia.call(ctx, b.node, all...)
	return replies, b.jolokiaError(err)
}

// jolokiaError describes a failure of admin_url on a full disk. The result matches driver.ErrFull, so that
// consumers still start. It is nil if err is nil.
func (b *Broker) jolokiaError(err error) error {
	if err == nil {
		return nil
	}
	return b.FullError("is blocking publishes and management requests (%s), and %s", diskFullCause, b.jolokiaProblem(err))
}

func (b *Broker) jolokiaProblem(err error) string {
	return fmt.Sprintf("admin_url %s cannot be used: %s; correct admin_url, or grant the user of url access to Jolokia", b.jolokia.endpoints, driverutil.DescribeDialError(err))
}

// awaitJolokia checks admin_url until it has worked once. A wrong value would otherwise go unnoticed until
// the disk is full.
func (b *Broker) awaitJolokia(ctx context.Context) {
	for !b.checkJolokia(ctx) {
		if !driverutil.Sleep(ctx, checkInterval) {
			return
		}
	}
}

// checkJolokia reports whether admin_url works, and sets or clears the warning about it.
func (b *Broker) checkJolokia(ctx context.Context) bool {
	_, err := b.jolokia.call(ctx, b.node)
	var warnings []string
	if err != nil && ctx.Err() == nil {
		warnings = []string{b.jolokiaProblem(err)}
		b.jolokia.warned.Do(func() { b.Log.Warn("failed to check admin_url", "error", warnings[0]) })
	}
	b.SetWarnings(slog.New(slog.DiscardHandler), "admin_url check", warnings...) // its log would report a threat to delivery
	return err == nil
}

// preflightFullDisk is like preflight for a broker that refuses every SEND frame.
func (b *Broker) preflightFullDisk(ctx context.Context) error {
	conn, err := b.dial(ctx, b.management.link.role)
	if err != nil {
		return b.ConnectError(err)
	}
	defer conn.close()
	err = b.findNode(ctx, nil)
	if err == nil {
		err = b.findPrefixes(ctx, conn, b.findPrefixBySubscribing)
	}
	if err == nil {
		err = b.readDurability(ctx, nil)
	}
	if err == nil {
		err = b.checkSettings(ctx, nil)
	}
	return b.Wrap("failed to read the configuration through admin_url", err)
}

// findPrefixBySubscribing is like findPrefix, but sends no message. It subscribes on conn and checks which
// address has the subscriber. That also proves that url and admin_url lead to the same broker.
func (b *Broker) findPrefixBySubscribing(ctx context.Context, conn *connection, prefix, name, routing string) (string, error) {
	if _, err := b.callChecked(ctx, nil, createTemporary(name, routing), createTemporary(prefix+name, routing)); err != nil {
		return "", err
	}
	id := conn.nextID()
	if err := conn.do(ctx, frame.New(frame.SUBSCRIBE, frame.Id, id, frame.Destination, prefix+name, "subscription-type", routing)); err != nil {
		return "", err
	}
	replies, err := b.callJolokia(ctx,
		request{resource: onQueue(name), attribute: consumerCount}, bindingsOf(name),
		request{resource: onQueue(prefix + name), attribute: consumerCount}, bindingsOf(prefix+name))
	if err != nil {
		return "", err
	}
	if err := conn.do(ctx, frame.New(frame.UNSUBSCRIBE, frame.Id, id)); err != nil {
		return "", err
	}
	_, err = b.callJolokia(ctx, // the broker may already have deleted the queue that had the subscriber
		destroyQueue(name),
		destroyQueue(prefix+name))
	switch {
	case hasSubscriber(replies[0], replies[1]):
		return prefix, err
	case hasSubscriber(replies[2], replies[3]):
		return "", err
	}
	return "", b.jolokiaError(errOtherBroker)
}

// hasSubscriber reports whether an address that was created with one queue has a subscriber. An anycast
// subscriber consumes that queue, and a multicast subscriber adds its own.
func hasSubscriber(consumers, bindings response) bool {
	var names []string
	n, _ := consumers.number()
	return n > 0 || json.Unmarshal(bindings.value, &names) == nil && len(names) > 1
}
