//go:build !no_artemis

package artemis

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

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

// parseListing returns the broker's numbers of the messages in a management listing. It skips messages written by
// programs other than Waybill.
func parseListing(text string) ([]json.Number, error) {
	var listing []map[string]any
	d := json.NewDecoder(bytes.NewReader([]byte(text)))
	d.UseNumber() // message numbers exceed the precision of float64
	if err := d.Decode(&listing); err != nil {
		return nil, fmt.Errorf("message listing is not valid JSON: %w", err)
	}
	all := make([]json.Number, 0, len(listing))
	for _, properties := range listing {
		f := frame.New(frame.MESSAGE)
		for name, value := range properties {
			if !managementProperties[name] && name != driverutil.HeaderChecksum { // the listing has no body to verify
				f.Header.Add(name, fmt.Sprint(value))
			}
		}
		if decode(f).Own {
			all = append(all, json.Number(fmt.Sprint(properties["messageID"])))
		}
	}
	return all, nil
}

// listScheduled returns the numbers of a queue's scheduled messages. It returns
// LIMIT_EXCEEDED if there are more than maxScheduledListed.
func (b *Broker) listScheduled(ctx context.Context, s *queueHandle) (all []json.Number, err error) {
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
		all, err = parseListing(text)
	}
	return all, b.Wrap("failed to inspect messages in "+s.address, err)
}

// PurgeDelayed removes a queue's scheduled messages.
func (b *Broker) PurgeDelayed(ctx context.Context, queue string, _ []int64, _ func(driver.CopyID)) (int64, error) {
	s, err := b.queueHandle(queue)
	if err != nil {
		return 0, err
	}
	all, err := b.listScheduled(ctx, s)
	total := int64(0)
	for batch := range slices.Chunk(all, driverutil.AdminBatchSize) {
		var n int64
		n, err = b.remove(ctx, s, batch)
		total += n
		if err != nil {
			break
		}
	}
	return total, err
}

// remove deletes messages and returns the number deleted.
func (b *Broker) remove(ctx context.Context, s *queueHandle, all []json.Number) (n int64, err error) {
	requests := make([]request, len(all))
	for i := range all {
		requests[i] = request{resource: onQueue(s.address), operation: "removeMessage", arguments: []any{all[i]}}
	}
	replies, err := b.call(ctx, requests...)
	for _, a := range replies {
		if err = errors.Join(err, a.err); string(a.value) == "true" {
			n++
		}
	}
	return n, b.Wrap("failed to discard delayed messages in "+s.address, err)
}
