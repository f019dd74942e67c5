//go:build !no_pulsar

package pulsar

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// healthCheckInterval is how often the broker is pinged. The client reconnects silently, so it
// cannot report outages.
const healthCheckInterval = time.Second

// policyCheckInterval is how often the namespace's policies are checked again.
const policyCheckInterval = 10 * time.Second

// Unavailable returns the reason the broker cannot accept publishes now, or nil if it can.
func (b *Broker) Unavailable() error {
	err := *b.lastPing.Load()
	if err == nil {
		return nil
	}
	if f, ok := errors.AsType[forbiddenError](err); ok {
		return b.Errorf(protocol.CodeUnavailable, "no longer grants access (%s); set a valid, unexpired token in url, or renew the client certificate", f.reason)
	}
	return b.UnavailableError(err)
}

func (b *Broker) monitorHealth(ctx context.Context) {
	checked := time.Now()
	var unchecked []string // the topics that remain in the current round of policy checks
	for driverutil.Sleep(ctx, healthCheckInterval) {
		err := b.ping(ctx)
		if ctx.Err() != nil {
			return
		}
		if err == nil && time.Since(checked) >= policyCheckInterval {
			checked = time.Now()
			b.readVersion(ctx)
			b.checkPolicies(ctx)
			unchecked = b.checkTopics(ctx, unchecked)
		}
		switch previous := *b.lastPing.Swap(&err); {
		case previous == nil && err != nil:
			b.Log.Warn("broker is unavailable", "address", b.Address, "error", err)
		case previous != nil && err == nil:
			b.Log.Info("broker is available again", "address", b.Address)
		}
	}
}

// ping checks the admin API and then the binary protocol. Each has its own port.
func (b *Broker) ping(ctx context.Context) error {
	querying, cancel := context.WithTimeout(ctx, dialTimeout*time.Duration(len(b.admin.endpoints.Addresses())))
	defer cancel()
	if err := b.admin.ping(querying); err != nil {
		return err
	}
	return b.probeAddresses(ctx)
}

var tested = driverutil.Tested{Oldest: "4.2", Newest: "5.0"}

// readVersion records the version of the broker that answers the admin API. After a failure, the previous version remains.
func (b *Broker) readVersion(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	var version plainText
	if b.admin.do(ctx, http.MethodGet, "brokers/version", nil, &version) == nil {
		b.SetVersion(fmt.Sprintf("%.64s", strings.TrimSpace(string(version))), tested)
	}
}

// checkPolicies updates the warnings about the namespace's policies.
func (b *Broker) checkPolicies(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	problems, err := b.policyProblems(ctx)
	if err != nil {
		return // retried at the next interval
	}
	if len(problems) > 0 {
		problems = []string{"namespace " + b.admin.namespace + " has " + strings.Join(problems, ", and ") + "; change this on the broker"}
	}
	b.SetWarnings(b.Log, "", problems...)
}

// topicsPerCheck limits the topics whose own policies are read in one policyCheckInterval.
const topicsPerCheck = 50

// checkTopics updates the warnings and limits of the first topics, and returns the others. If topics is empty,
// it begins with all topics that the driver has declared.
func (b *Broker) checkTopics(ctx context.Context, topics []string) []string {
	ctx, cancel := context.WithTimeout(ctx, healthCheckInterval) // the next ping must not wait
	defer cancel()
	if b.admin.runtimeConfig(ctx)["topicLevelPoliciesEnabled"] == "false" {
		return nil
	}
	if len(topics) == 0 {
		for topic := range b.knownTopics.Range {
			topics = append(topics, fmt.Sprint(topic))
		}
	}
	for n := 0; n < topicsPerCheck && len(topics) > 0 && ctx.Err() == nil; n, topics = n+1, topics[1:] {
		if warnings, err := b.topicWarnings(ctx, topics[0]); err == nil { // otherwise retried in the next round
			b.SetWarnings(b.Log, policySource(topics[0]), warnings...)
		}
		if err := b.readTopicLimits(ctx, topics[0]); err != nil {
			b.Log.Debug("failed to read the limits of a topic", "topic", topics[0], "error", err)
		}
	}
	return topics
}

func policySource(topic string) string { return "policies of " + topic }

// topicWarnings describes the topic's own policies that drop messages.
func (b *Broker) topicWarnings(ctx context.Context, topic string) (warnings []string, err error) {
	var p policies
	for name, into := range map[string]any{"messageTTL": &p.TTL, "backlogQuotaMap": &p.BacklogQuota} {
		if err := b.admin.do(ctx, http.MethodGet, topicPath(topic)+"/"+name, nil, into); err != nil {
			return nil, ignore(errNotFound, err)
		}
	}
	for _, problem := range p.problems(nil) {
		warnings = append(warnings, "topic "+topic+" has "+problem+"; remove this policy from the topic")
	}
	return warnings, nil
}

// policies holds the policies of a namespace or topic that affect the delivery guarantees.
type policies struct {
	TTL          *int `json:"message_ttl_in_seconds"`
	Expiration   *int `json:"subscription_expiration_time_minutes"`
	BacklogQuota map[string]struct {
		Policy string `json:"policy"`
	} `json:"backlog_quota_map"`
	Delayed *delayedDelivery `json:"delayed_delivery_policies"`
	//nolint:tagliatelle // Pulsar's own names
	Inactive *struct {
		Mode   string `json:"inactiveTopicDeleteMode"`
		Delete bool   `json:"deleteWhileInactive"`
	} `json:"inactive_topic_policies"`
	//nolint:tagliatelle // Pulsar's own names
	Persistence struct {
		AckQuorum int `json:"bookkeeperAckQuorum"`
	} `json:"persistence"`
}

// isReplicated reports whether several bookies acknowledge each write. The namespace's
// policy overrides the broker's defaults.
func (p *policies) isReplicated(defaults map[string]string) bool {
	if p.Persistence.AckQuorum > 0 {
		return p.Persistence.AckQuorum > 1
	}
	quorum, err := strconv.Atoi(defaults["managedLedgerDefaultAckQuorum"])
	return err == nil && quorum > 1
}

// caughtUp is the mode in which the broker deletes topics without a backlog, along with their
// subscriptions.
const caughtUp = "delete_when_subscriptions_caught_up"

// policyProblems describes the namespace policies that would break the delivery guarantees. The
// broker's configuration applies where the namespace has no policy.
func (b *Broker) policyProblems(ctx context.Context) ([]string, error) {
	var p policies
	if err := b.admin.do(ctx, http.MethodGet, "namespaces/"+b.admin.namespace, nil, &p); err != nil {
		return nil, err
	}
	set := b.admin.runtimeConfig(ctx)
	b.replicated.Store(p.isReplicated(set))
	b.limits.Store(new(p.limits(set)))
	return p.problems(set), nil
}

// problems describes the policies that would break the delivery guarantees. set holds the broker's configuration.
func (p *policies) problems(set map[string]string) (all []string) {
	isSet := func(value *int, name string) bool {
		if value != nil {
			return *value > 0
		}
		n, err := strconv.Atoi(set[name])
		return err == nil && n > 0
	}
	if isSet(p.TTL, "ttlDurationDefaultInSeconds") {
		all = append(all, "a message TTL, which drops queued messages")
	}
	if isSet(p.Expiration, "subscriptionExpirationTimeMinutes") {
		all = append(all, "a subscription expiration time, which deletes queues without consumers")
	}
	if p.Delayed != nil && !p.Delayed.Active || p.Delayed == nil && set["delayedDeliveryEnabled"] == "false" {
		all = append(all, "delayed delivery disabled, which redelivers failed messages immediately")
	}
	if p.Inactive != nil && p.Inactive.Delete && p.Inactive.Mode == caughtUp ||
		p.Inactive == nil && set["brokerDeleteInactiveTopicsEnabled"] == "true" && set["brokerDeleteInactiveTopicsMode"] == caughtUp {
		all = append(all, "the inactive topic policy "+caughtUp+", which deletes idle empty queues and loses the messages published afterwards")
	}
	if p.evictsBacklog(set) {
		all = append(all, "the backlog quota policy "+eviction+", which drops queued messages")
	}
	return all
}

// eviction is the backlog quota policy that deletes the oldest unacknowledged messages.
const eviction = "consumer_backlog_eviction"

// evictsBacklog reports whether the size or age quota has the eviction policy. The broker's defaults
// apply to each type of quota that the namespace does not set.
func (p *policies) evictsBacklog(defaults map[string]string) bool {
	for kind, limits := range map[string][]string{
		"destination_storage": {"backlogQuotaDefaultLimitBytes", "backlogQuotaDefaultLimitGB"},
		"message_age":         {"backlogQuotaDefaultLimitSecond"},
	} {
		quota, isSet := p.BacklogQuota[kind]
		if !isSet && slices.ContainsFunc(limits, func(name string) bool {
			n, err := strconv.ParseFloat(defaults[name], 64)
			return err == nil && n > 0
		}) {
			quota.Policy = defaults["backlogQuotaDefaultRetentionPolicy"]
		}
		if quota.Policy == eviction {
			return true
		}
	}
	return false
}

// preflight rejects a namespace that is missing, inaccessible or has unsafe policies.
func (b *Broker) preflight(ctx context.Context) error {
	problems, err := b.policyProblems(ctx)
	f, isForbidden := errors.AsType[forbiddenError](err)
	switch {
	case errors.Is(err, errNotFound):
		return b.Errorf(protocol.CodeUnavailable, "has no namespace %s; create it on the broker, or correct tenant and namespace", b.admin.namespace)
	case isForbidden:
		return b.authError(f.reason)
	case err != nil:
		return b.Errorf(protocol.CodeUnavailable, "cannot be reached through its admin API %s: %s; start it, or correct admin_url", b.admin.endpoints, driverutil.DescribeDialError(err))
	case len(problems) > 0:
		return protocol.Errorf(protocol.CodeConflict, "namespace %s of broker %s at %s has %s; change this on the broker or use another namespace", b.admin.namespace, b.DisplayName, b.Address, strings.Join(problems, ", and "))
	}
	return nil
}
