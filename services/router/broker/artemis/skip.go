//go:build !no_artemis

package artemis

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
)

// skipRule selects messages that would stop their queue if the broker delivered them. A consumer that has met one
// excludes them from its later subscriptions, so that the messages behind them pass.
type skipRule struct {
	condition string // a filter that matches the messages
	reason    string // completes the phrase "messages that"
}

// skipAMQPStreams selects the JMS stream messages of AMQP producers. The broker closes a consumer at one that contains
// bytes.
var skipAMQPStreams = skipRule{`"m.x-opt-jms-msg-type" = 4`, "are AMQP stream messages"}

// maxSkipRules limits the size of a selector. Each new rule also interrupts the queue's deliveries once.
const maxSkipRules = 16

var errNewSkipRule = errors.New("the subscription must be renewed to skip a message")

// nonFiniteRules returns a rule for each property of the arrivals that is NaN or infinite. The broker cannot list the
// delivered messages while one of them has such a property. In a filter, NaN exceeds every number.
func nonFiniteRules(all []arrival) (rules []skipRule) {
	for _, a := range all {
		for i := range a.frame.Header.Len() {
			name, value := a.frame.Header.GetAt(i)
			if (value == "NaN" || value == "Infinity" || value == "-Infinity") && !strings.ContainsAny(name, "\"\r\n") {
				condition := fmt.Sprintf(`"%s" > %G OR "%[1]s" < -%[2]G`, name, math.MaxFloat64) //nolint:gocritic // a selector has no backslash escapes
				rules = append(rules, skipRule{condition, "have a NaN or infinite value in the property " + name})
			}
		}
	}
	return rules
}

// skipRules is the set of rules that a session applies.
type skipRules []skipRule

// with returns s and as many of the given rules as fit. It does not modify s.
func (s skipRules) with(rules ...skipRule) skipRules {
	for _, r := range rules {
		if len(s) < maxSkipRules && !slices.Contains(s, r) {
			s = append(slices.Clip(s), r)
		}
	}
	return s
}

// selector returns a filter that matches the messages which no rule selects. A condition is NULL if its property is
// absent or has another type.
func (s skipRules) selector() string {
	terms := make([]string, len(s))
	for i, r := range s {
		terms[i] = fmt.Sprintf("((%s) IS NULL OR NOT (%[1]s))", r.condition)
	}
	return strings.Join(terms, " AND ")
}

// checkSkipped updates the session's report of the messages that its selector leaves on the broker.
func (x *session) checkSkipped(ctx context.Context) error {
	queue := x.c.handle.address
	var report error
	for _, r := range x.skipped {
		n, err := x.c.shard.b.numbers(ctx, nil, request{resource: onQueue(queue), operation: "countMessages", arguments: []any{r.condition}})
		if err != nil {
			return err
		}
		if n[0] > 0 {
			report = fmt.Errorf("queue %s has messages that %s, so they stay on the broker; "+
				"move or remove them with the Artemis console and the filter %s, and change their producer", queue, r.reason, r.condition)
			break
		}
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.screen.skipped = report
	return nil
}
