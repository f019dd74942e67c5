//go:build !no_artemis

package artemis

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/go-stomp/stomp/v3/frame"
	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// The earliest version that has all management operations the driver uses.
const minMajor, minMinor = 2, 30

var tested = driverutil.Tested{Oldest: "2.44", Newest: "2.58"}

// versionOf returns the version in the server header of a CONNECTED frame. ok is false if the server is not Artemis.
func versionOf(server string) (version string, ok bool) {
	version, ok = strings.CutPrefix(server, "ActiveMQ-Artemis/")
	version, _, _ = strings.Cut(version, " ")
	return version, ok
}

// checkVersion rejects a server that is not Artemis or is too old.
func (b *Broker) checkVersion(server string) error {
	version, ok := versionOf(server)
	if !ok {
		return b.Errorf(protocol.CodeUnsupported, "is not Artemis (it identifies as %q); use an Artemis server or another adapter", server)
	}
	major, minor := driverutil.ParseVersion(version)
	if major < minMajor || major == minMajor && minor < minMinor {
		return b.Errorf(protocol.CodeUnsupported, "runs Artemis %s; %d.%d or later is required", version, minMajor, minMinor)
	}
	return nil
}

// findNode reads the broker's unique node ID.
func (b *Broker) findNode(ctx context.Context, conn *connection) error {
	replies, err := b.callChecked(ctx, conn, request{resource: onBroker, attribute: "nodeID"})
	if err == nil {
		b.node, err = replies[0].text()
	}
	return err
}

// SameBroker reports whether other is an Artemis driver whose server has the same node ID.
func (b *Broker) SameBroker(_ context.Context, other driver.Driver) (bool, error) {
	o, ok := other.(*Broker)
	return ok && b.node != "" && o.node == b.node, nil
}

// isInterchangeable reports whether other reaches the same queues under the same destination names.
// A backup has the node ID of its primary. The other brokers of a cluster have their own queues.
func (b *Broker) isInterchangeable(ctx context.Context, other driver.Driver) (bool, error) {
	if o, ok := other.(*Broker); !ok || o.queuePrefix != b.queuePrefix || o.topicPrefix != b.topicPrefix {
		return false, nil
	}
	return b.SameBroker(ctx, other)
}

// findPrefixes detects whether the acceptor strips /queue/ and /topic/ from destinations. find
// returns its prefix argument if the acceptor strips it, and "" otherwise.
func (b *Broker) findPrefixes(ctx context.Context, conn *connection, find func(ctx context.Context, conn *connection, prefix, name, routing string) (string, error)) error {
	base := temporaryPrefix + "probe." + nuid.Next()
	var err error
	if b.queuePrefix, err = find(ctx, conn, scope.QueuePrefix, base+".queue", anycast); err != nil {
		return err
	}
	b.topicPrefix, err = find(ctx, conn, scope.TopicPrefix, base+".topic", multicast)
	return err
}

// findPrefix creates a queue with the prefix and one without, sends a message, and checks which queue
// receives it.
func (b *Broker) findPrefix(ctx context.Context, conn *connection, prefix, name, routing string) (string, error) {
	if _, err := b.callChecked(ctx, conn, createTemporary(name, routing), createTemporary(prefix+name, routing)); err != nil {
		return "", err
	}
	if err := conn.do(ctx, frame.New(frame.SEND, frame.Destination, prefix+name, destinationType, routing)); err != nil {
		return "", err
	}
	stripped, err := b.isPrefixStripped(ctx, conn, prefix, name)
	if err != nil {
		return "", err
	}
	_, err = b.callChecked(ctx, conn, destroyQueue(name), destroyQueue(prefix+name))
	if !stripped {
		prefix = ""
	}
	return prefix, err
}

// isPrefixStripped waits for the probe message and reports whether the queue without the prefix
// received it.
func (b *Broker) isPrefixStripped(ctx context.Context, conn *connection, prefix, name string) (bool, error) {
	for {
		replies, err := b.callChecked(ctx, conn,
			request{resource: onQueue(name), attribute: messageCount}, request{resource: onQueue(prefix + name), attribute: messageCount})
		if err != nil {
			return false, err
		}
		bare, err := replies[0].number()
		if err != nil {
			return false, err
		}
		whole, err := replies[1].number()
		if err != nil || bare+whole > 0 {
			return bare > 0, err
		}
		if !driverutil.Sleep(ctx, 10*time.Millisecond) {
			return false, ctx.Err()
		}
	}
}

// callChecked sends management requests on conn and returns an error if any of them fails. A nil conn
// selects admin_url.
func (b *Broker) callChecked(ctx context.Context, conn *connection, all ...request) (replies []response, err error) {
	if conn == nil {
		replies, err = b.callJolokia(ctx, all...)
	} else {
		replies, err = b.management.callOn(ctx, conn, all...)
		if denied := b.checkReplies(all, replies); denied != nil {
			return nil, denied
		}
	}
	for _, a := range replies {
		err = errors.Join(err, a.err)
	}
	return replies, err
}

// settings holds an address's settings under the broker's names. A missing key means the broker's
// default.
type settings map[string]any

// number returns a numeric setting, or fallback if it is not set.
func (s settings) number(name string, fallback int64) int64 {
	if n, ok := s[name].(float64); ok {
		return int64(n)
	}
	return fallback
}

// minDeliveryAttempts is the lowest accepted value of the broker's max-delivery-attempts. The
// broker counts every requeue as an attempt, so the value must exceed the number of times a message
// is normally requeued.
const minDeliveryAttempts = 100

// defaultDeliveryAttempts is the broker's default for max-delivery-attempts.
const defaultDeliveryAttempts = 10

// defaultsProbeQueue names a queue that does not exist. Requesting its address settings returns the
// broker's defaults.
const defaultsProbeQueue = "waybill/check"

// checkSettings rejects a broker whose settings would lose, delay or reorder messages.
func (b *Broker) checkSettings(ctx context.Context, conn *connection) error {
	address, err := b.physical(scope.QueuePrefix + defaultsProbeQueue)
	if err != nil {
		return err
	}
	replies, err := b.callChecked(ctx, conn, settingsOf(address))
	if err != nil {
		return err
	}
	s, err := parseSettings(replies[0])
	if problem := s.problem(); err == nil && problem != "" {
		return b.Errorf(protocol.CodeUnsupported, "has settings that would lose or delay messages: %s (see the address-setting for %s in broker.xml; deploy/brokers/artemis/broker.xml has a suitable one)", problem, address)
	}
	return err
}

// checkInterval is how often the settings are checked again.
const checkInterval = 10 * time.Second

// maxChecked limits the queues per check, and checkBatchSize the queues per batch of requests.
const maxChecked, checkBatchSize = 1000, 100

// monitorSettings periodically checks the default settings and those of each queue in use. It also
// warns about stranded messages, which the broker has left assigned to a disconnected consumer.
func (b *Broker) monitorSettings(ctx context.Context) {
	samples := make(map[string]strandedSample)
	for driverutil.Sleep(ctx, checkInterval) {
		if b.Unavailable() != nil {
			continue
		}
		if err := b.checkQueues(ctx, samples); err != nil {
			b.Log.Debug("failed to check broker queues", "error", err)
		}
	}
}

func (b *Broker) checkQueues(ctx context.Context, samples map[string]strandedSample) error {
	general, err := b.physical(scope.QueuePrefix + defaultsProbeQueue)
	if err != nil {
		return err
	}
	addresses := []string{general}
	b.used.Range(func(queue, _ any) bool {
		address, _ := queue.(string)
		addresses = append(addresses, address)
		return len(addresses) < maxChecked
	})
	var blocking []string
	for batch := range slices.Chunk(addresses, checkBatchSize) {
		requests := make([]request, len(batch))
		for i, address := range batch {
			requests[i] = settingsOf(address)
		}
		replies, err := b.call(ctx, requests...)
		if err != nil {
			return err
		}
		for i, address := range batch {
			if b.updateSettings(address, replies[i])["addressFullMessagePolicy"] == policyBlock {
				blocking = []string{blockWarning}
			}
		}
		if err := b.reportStranded(ctx, batch, samples); err != nil {
			return err
		}
	}
	b.SetWarnings(b.Log, blockWarning, blocking...)
	return nil
}

const blockWarning = "address-full-policy is BLOCK, which Artemis does not apply to STOMP, so queues exceed their limits and can exhaust the broker's memory: set it to PAGE or FAIL"

func settingsOf(address string) request {
	return request{resource: onBroker, operation: "getAddressSettingsAsJSON", arguments: []any{address}}
}

// parseSettings decodes the reply to settingsOf.
func parseSettings(reply response) (settings, error) {
	text, err := reply.text()
	if err != nil {
		return nil, err
	}
	var s settings
	if err := json.Unmarshal([]byte(text), &s); err != nil {
		return nil, fmt.Errorf("address settings are not valid JSON: %w", err)
	}
	return s, nil
}

// updateSettings records a queue's limit, and sets or clears the warning about its settings, which the
// startup check does not cover. The queue is consumed either way. It returns the settings, or nil if the
// reply is an error.
func (b *Broker) updateSettings(queue string, reply response) settings {
	s, err := parseSettings(reply)
	if err != nil {
		return nil
	}
	b.limits.set(queue, s.limit())
	if s["autoCreateQueues"] == false {
		b.manual.Store(queue, true)
	} else {
		b.manual.Delete(queue)
	}
	problem := s.problem()
	if problem == "" {
		b.SetWarnings(b.Log, queue)
		return s
	}
	where := "queue " + queue
	if strings.HasSuffix(queue, defaultsProbeQueue) {
		where = "queues without their own settings"
	}
	b.SetWarnings(b.Log, queue, fmt.Sprintf("an address setting for %s overrides Waybill and may lose or delay messages: %s", where, problem))
	return s
}

// problem describes the first unsafe setting and its remedy, or returns "" if there is none.
func (s settings) problem() string {
	deliveries := s.number("maxDeliveryAttempts", defaultDeliveryAttempts)
	switch {
	case deliveries >= 0 && deliveries < minDeliveryAttempts:
		return fmt.Sprintf("max-delivery-attempts is %d: set it to -1 or at least %d, because each lost connection counts as an attempt", deliveries, minDeliveryAttempts)
	case deliveries >= 0 && s["deadLetterAddress"] == nil:
		return "max-delivery-attempts is limited and there is no dead-letter-address: set one, or set max-delivery-attempts to -1"
	case s.limit().policy == policyDrop:
		return s.limit().setting + " is DROP: set it to FAIL, or let the address page without a limit"
	case s.number("slowConsumerThreshold", -1) >= 0 && s["slowConsumerPolicy"] == "KILL":
		return "slow-consumer-policy is KILL: set it to NOTIFY, or slow-consumer-threshold to -1"
	}
	for _, x := range []struct {
		name, shown string
		limit       int64
	}{
		{"redeliveryDelay", "redelivery-delay", 0}, // requeued messages would be late and out of order
		{"expiryDelay", "expiry-delay", -1}, {"maxExpiryDelay", "max-expiry-delay", -1}, {"minExpiryDelay", "min-expiry-delay", -1},
		{"defaultRingSize", "default-ring-size", -1},
	} {
		if n := s.number(x.name, x.limit); n > x.limit {
			return fmt.Sprintf("%s is %d: set it to %d", x.shown, n, x.limit)
		}
	}
	return ""
}
