//go:build !no_artemis

package artemis

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// maxScheduledListed is the largest number of scheduled messages that can be listed. The broker
// returns all of them in one reply and does not support paging.
const maxScheduledListed = 10_000

// managementProperties lists the properties that the management API adds to a message's headers.
var managementProperties = map[string]bool{
	"messageID": true, "userID": true, "address": true, "durable": true, "expiration": true, "timestamp": true, "priority": true,
	"type": true, "largeMessage": true, "persistentSize": true, "protocol": true,
}

// listedMessage is an undelivered message as listed by the management API. It has no body, and its
// values are truncated to the limit in the address settings.
type listedMessage struct {
	number  string // the broker's message number
	message driver.StoredMessage
}

// parseListing decodes a management listing. It skips messages written by
// programs other than Waybill, because the listing has too little data to identify them.
func parseListing(queue, address, text string) ([]listedMessage, error) {
	var listing []map[string]any
	d := json.NewDecoder(bytes.NewReader([]byte(text)))
	d.UseNumber() // message numbers exceed the precision of float64
	if err := d.Decode(&listing); err != nil {
		return nil, fmt.Errorf("message listing is not valid JSON: %w", err)
	}
	all := make([]listedMessage, 0, len(listing))
	for _, properties := range listing {
		f := frame.New(frame.MESSAGE)
		for name, value := range properties {
			if !managementProperties[name] && name != driverutil.HeaderChecksum { // the listing has no body to verify
				f.Header.Add(name, fmt.Sprint(value))
			}
		}
		own := decode(f)
		if !own.Own {
			continue
		}
		own.Meta.Queue = queue
		all = append(all, listedMessage{
			number:  fmt.Sprint(properties["messageID"]),
			message: driver.StoredMessage{Message: own.Message, Meta: own.Meta, BrokerQueue: address},
		})
	}
	return all, nil
}

// listScheduled returns a queue's scheduled messages. It returns
// LIMIT_EXCEEDED if there are more than maxScheduledListed.
func (b *Broker) listScheduled(ctx context.Context, s *queueHandle, queue string) (all []listedMessage, err error) {
	replies, err := b.call(ctx, barrierRequest(s.address), request{resource: onQueue(s.address), attribute: scheduledCount})
	if err != nil {
		return nil, err
	}
	n, err := replies[1].number()
	if err == nil && n > maxScheduledListed {
		return nil, protocol.Errorf(protocol.CodeLimitExceeded, "%d messages are delayed in %s on broker %s, which can only list all of them at once, and the limit is %d; wait until fewer remain or use the broker's console", n, s.address, b.DisplayName, maxScheduledListed)
	}
	if err != nil || n == 0 {
		return nil, b.Wrap("failed to count delayed messages in "+s.address, err)
	}
	replies, err = b.call(ctx, request{resource: onQueue(s.address), operation: "listScheduledMessagesAsJSON"})
	if err != nil {
		return nil, err
	}
	text, err := replies[0].text()
	if isNotFound(err) {
		return nil, nil
	}
	if err == nil {
		all, err = parseListing(queue, s.address, text)
	}
	return all, b.Wrap("failed to inspect messages in "+s.address, err)
}

func storedMessages(all []listedMessage) []driver.StoredMessage {
	messages := make([]driver.StoredMessage, len(all))
	for i := range all {
		messages[i] = all[i].message
	}
	return messages
}

// ApplyDelayedOp releases or removes scheduled messages.
func (b *Broker) ApplyDelayedOp(ctx context.Context, queue string, _ []int64, a driver.AdminOp) (int64, error) {
	s, err := b.queueHandle(queue)
	if err != nil {
		return 0, err
	}
	all, err := b.listScheduled(ctx, s, queue)
	total := int64(0)
	for batch := range slices.Chunk(all, driverutil.AdminBatchSize) {
		var n int64
		if a.Redrive {
			n, err = b.release(ctx, s, batch, a.MarkReleased)
		} else {
			n, err = b.remove(ctx, s, batch)
		}
		total += n
		if err != nil {
			break
		}
	}
	return total, err
}

const deliverNow = "deliverScheduledMessage"

// release makes the broker deliver scheduled messages now.
func (b *Broker) release(ctx context.Context, s *queueHandle, all []listedMessage, markReleased func(context.Context, []driver.StoredMessage) error) (int64, error) {
	if err := markReleased(ctx, storedMessages(all)); err != nil {
		return 0, err
	}
	requests := make([]request, len(all))
	for i := range all {
		requests[i] = request{resource: onQueue(s.address), operation: deliverNow, arguments: []any{json.Number(all[i].number)}}
	}
	replies, err := b.call(ctx, requests...)
	n := int64(0)
	for _, a := range replies {
		if err = errors.Join(err, a.err); a.err == nil {
			n++
		}
	}
	if isManagementError(err) && strings.Contains(err.Error(), deliverNow) {
		return n, protocol.Errorf(protocol.CodeUnsupported, "broker %s cannot release delayed messages early (%v); upgrade Artemis", b.DisplayName, err)
	}
	return n, b.Wrap("failed to release delayed messages in "+s.address, err)
}

// remove deletes messages and returns the number deleted.
func (b *Broker) remove(ctx context.Context, s *queueHandle, all []listedMessage) (n int64, err error) {
	requests := make([]request, len(all))
	for i := range all {
		requests[i] = request{resource: onQueue(s.address), operation: "removeMessage", arguments: []any{json.Number(all[i].number)}}
	}
	replies, err := b.call(ctx, requests...)
	for _, a := range replies {
		if err = errors.Join(err, a.err); string(a.value) == "true" {
			n++
		}
	}
	return n, b.Wrap("failed to discard delayed messages in "+s.address, err)
}
