//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"strconv"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Queue arguments, properties and types.
const (
	argumentType     = "x-queue-type"
	argumentPriority = "x-max-priority"
	argumentTTL      = "x-message-ttl"
	argumentExpires  = "x-expires"
	argumentOverflow = "x-overflow"
	argumentLimit    = "x-delivery-limit"
	argumentDLX      = "x-dead-letter-exchange"
	argumentDLKey    = "x-dead-letter-routing-key"
	argumentStrategy = "x-dead-letter-strategy"
	argumentSingle   = "x-single-active-consumer"
	// argumentAge is valid only for streams. It makes the creation of any other queue fail and is
	// ignored when an existing one is redeclared.
	argumentAge = "x-max-age"

	propertyDurable, propertyAutoDelete, propertyExclusive = "durable", "auto_delete", "exclusive"

	typeQuorum, typeClassic, typeStream = "quorum", "classic", "stream"

	atLeastOnce = "at-least-once"
)

// ConflictError reports a queue that exists on the broker with different arguments than it is
// declared with.
type ConflictError struct{ Queue, Argument, Text string }

func (e *ConflictError) Error() string {
	return "queue " + e.Queue + " exists on the broker with a different " + e.Argument + " and is used unchanged; delete it on the broker to apply the configuration (" + e.Text + ")"
}

var inequivalent = regexp.MustCompile(`(?s)inequivalent arg '([^']*)'(?:.* but current is (?:none()|(?:the value )?'(.*?)'(?: of type '(\w+)')?)$)?`)

// argumentMismatch describes the argument for which the broker rejected a declaration.
type argumentMismatch struct {
	argument string
	known    bool   // the following fields are valid; the broker may truncate its error text
	none     bool   // the queue does not have the argument
	value    string // the queue's current value
	kind     string // the value's AMQP type, if the declaration omitted the argument
}

// parseMismatch extracts the mismatch from a declaration error. It returns nil for any other error.
func parseMismatch(err error) *argumentMismatch {
	e, ok := errors.AsType[*amqp.Error](err)
	switch {
	case ok && e.Code == amqp.ResourceLocked:
		return &argumentMismatch{argument: propertyExclusive}
	case !ok || e.Code != amqp.PreconditionFailed:
		return nil
	}
	at := inequivalent.FindStringSubmatchIndex(e.Reason)
	if at == nil {
		return &argumentMismatch{argument: "argument"}
	}
	group := func(i int) string {
		if at[2*i] < 0 {
			return ""
		}
		return e.Reason[at[2*i]:at[2*i+1]]
	}
	none := at[4] >= 0
	return &argumentMismatch{argument: group(1), known: none || at[6] >= 0, none: none, value: group(3), kind: group(4)}
}

// queueProperties holds the properties of an existing queue.
type queueProperties struct {
	durable, autoDelete, exclusive bool
	args                           amqp.Table
	unknownArgument                string // the name of an argument whose value could not be determined
}

// maxProbes exceeds the number of arguments that a queue can have.
const maxProbes = 24

// probeProperties determines the properties of an existing queue. AMQP cannot query them, but the
// broker rejects a mismatched declaration and names the first differing argument. probeProperties
// corrects that argument and repeats until the declaration succeeds.
func (t *topology) probeProperties(ctx context.Context, name string, args amqp.Table) (*queueProperties, error) {
	m := &queueProperties{durable: true, args: maps.Clone(args)}
	for range maxProbes {
		var declareErr error
		err := t.links.manage(ctx, func(ch *amqp.Channel) error {
			_, declareErr = ch.QueueDeclare(name, m.durable, m.autoDelete, false, false, m.probeArgs())
			return declareErr
		})
		d := parseMismatch(declareErr)
		switch {
		case declareErr == nil && err == nil:
			return m, nil
		case d == nil || d.argument == "argument": // the queue no longer exists
			return nil, t.Wrap("failed to inspect queue "+name, err)
		case !m.apply(d):
			return m, nil
		}
	}
	m.unknownArgument = "arguments"
	return m, nil
}

// probeArgs returns arguments for a declaration that cannot create the queue if it is missing.
func (m *queueProperties) probeArgs() amqp.Table {
	args := maps.Clone(m.args)
	args[argumentAge] = "1h"
	return args
}

// apply records the value that the broker reported. It returns false if probing cannot continue.
func (m *queueProperties) apply(d *argumentMismatch) bool {
	current, present := m.args[d.argument]
	switch {
	case d.argument == propertyExclusive:
		m.exclusive = true
		return false
	case d.argument == argumentAge, d.argument == argumentType && d.value == typeStream:
		m.args[argumentType] = typeStream
		return false
	case d.argument == propertyDurable:
		m.durable = d.value == "true"
	case d.argument == propertyAutoDelete:
		m.autoDelete = d.value == "true"
	case d.known && d.none, !d.known && present:
		delete(m.args, d.argument)
	case !d.known, d.kind == "" && current == parseLike(d.value, current):
		m.args[d.argument], m.unknownArgument = nil, d.argument
		return false
	case d.kind == "":
		m.args[d.argument] = parseLike(d.value, current)
	default:
		m.args[d.argument] = parseTyped(d.value, d.kind)
	}
	return true
}

// parseLike parses text as a value of the same type as like.
func parseLike(text string, like any) any {
	switch like.(type) {
	case string:
		return text
	case bool:
		return text == "true"
	}
	return parseTyped(text, "long")
}

// parseTyped parses text as a value of the given AMQP type.
func parseTyped(text, kind string) any {
	if kind == "bool" {
		return text == "true"
	}
	if n, err := strconv.ParseInt(text, 10, 64); err == nil && kind != "longstr" {
		return n
	}
	return text
}

// unsafeArgument returns an argument that could make the queue lose confirmed messages, or "" if
// there is none. A delivery limit is safe if the broker routes the removed messages to the
// dead-letter queue.
func (l *layout) unsafeArgument(n names, m *queueProperties) (argument string, value any) {
	switch {
	case m.exclusive:
		return propertyExclusive, true
	case !m.durable:
		return propertyDurable, false
	case m.autoDelete:
		return propertyAutoDelete, true
	case m.args[argumentType] == typeStream:
		return argumentType, typeStream
	}
	for _, name := range []string{argumentTTL, argumentExpires} {
		if value, has := m.args[name]; has {
			return name, value
		}
	}
	overflow := headerString(m.args[argumentOverflow])
	for _, name := range []string{"x-max-length", "x-max-length-bytes"} {
		if value, has := m.args[name]; has && overflow != "reject-publish" && overflow != "reject-publish-dlx" {
			return name, value
		}
	}
	if limit := l.deliveryLimit(m); limit >= 0 && !l.routesToDLQ(n, m) {
		return argumentLimit, limit
	}
	return m.unknownArgument, nil
}

// defaultDeliveryLimit is the default delivery limit of quorum queues since RabbitMQ 4.
const defaultDeliveryLimit = 20

// deliveryLimit returns the queue's delivery limit, or a negative number if it has none.
func (l *layout) deliveryLimit(m *queueProperties) int64 {
	limit, has := headerInt(m.args[argumentLimit])
	switch {
	case m.args[argumentType] != typeQuorum:
		return -1
	case has:
		return limit
	case l.isVersion4.Load() && !l.o.DeliveryLimitPolicy:
		return defaultDeliveryLimit
	}
	return -1
}

// routesToDLQ reports whether the broker routes messages that it removes from the queue to the
// queue's DLQ.
func (l *layout) routesToDLQ(n names, m *queueProperties) bool {
	return m.args[argumentDLX] == l.deadExchange() && m.args[argumentDLKey] == n.dead
}

// checkExisting inspects the existing queue described by c. It returns CONFLICT if the queue could
// lose confirmed messages.
func (t *topology) checkExisting(ctx context.Context, n names, args amqp.Table, c *ConflictError) error {
	m, err := t.probeProperties(ctx, c.Queue, args)
	if err != nil {
		return err
	}
	t.recordArgs(n, c.Queue, m.args)
	argument, value := t.layout.unsafeArgument(n, m)
	if argument == "" {
		return nil
	}
	is := "cannot be read"
	if value != nil {
		is = fmt.Sprintf("is %v", value)
	}
	conflict := protocol.Errorf(protocol.CodeConflict, "queue %s on broker %s was not created by Waybill and may lose confirmed messages: its %s %s; delete it on the broker once it is empty and Waybill will recreate it; until then it is neither published to nor consumed",
		c.Queue, t.DisplayName, argument, is)
	if _, explicit := m.args[argumentLimit]; argument == argumentLimit && !explicit {
		conflict = t.defaultLimitError(c.Queue)
	}
	c.Argument, c.Text = argument, conflict.Message
	return conflict
}

// defaultLimitError returns the error for a queue that has the default delivery limit, typically because
// it was created on RabbitMQ 3.
func (t *topology) defaultLimitError(queue string) *protocol.Error {
	return protocol.Errorf(protocol.CodeConflict, "queue %s on broker %s may lose confirmed messages: its %s is %d, the default since RabbitMQ 4; set delivery-limit to -1 with a RabbitMQ policy and then set the broker's key delivery_limit_policy, or delete the queue on the broker once it is empty",
		queue, t.DisplayName, argumentLimit, defaultDeliveryLimit)
}

// checkReadable returns CONFLICT if a dead-letter queue has the default delivery limit. Each read counts
// as a delivery of all its messages, so the broker would eventually drop them.
func (t *topology) checkReadable(ctx context.Context, n names) error {
	if !t.layout.isVersion4.Load() || t.layout.o.DeliveryLimitPolicy {
		return nil
	}
	m, err := t.probeProperties(ctx, n.dead, t.layout.deadArgs())
	if err != nil {
		return err
	}
	if _, explicit := m.args[argumentLimit]; !explicit && t.layout.deliveryLimit(m) >= 0 {
		return t.defaultLimitError(n.dead)
	}
	return nil
}
