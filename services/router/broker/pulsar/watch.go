//go:build !no_pulsar

package pulsar

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/remote"
)

// watchEvery is how often it is looked whether the broker is there. Its client
// makes its connections again by itself, and says nothing of it.
const watchEvery = time.Second

// checkEvery is how often it is looked whether the namespace still lets the mesh keep its
// word.
const checkEvery = 10 * time.Second

// watch is whether the broker is there.
type watch struct {
	mu  sync.Mutex
	err error
}

// say says what holds now, and returns whether that is new.
func (w *watch) say(err error) (isNew bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	isNew = (w.err == nil) != (err == nil)
	w.err = err
	return isNew
}

// Away says why the broker cannot be used now.
func (b *Broker) Away() error {
	b.watch.mu.Lock()
	defer b.watch.mu.Unlock()
	if b.watch.err == nil {
		return nil
	}
	if f, is := errors.AsType[forbidden](b.watch.err); is {
		return b.Faultf(protocol.CodeUnavailable, "does not let the mesh in any more (%s): give url a token that it knows and that has not expired", f.why)
	}
	return b.Missing(b.watch.err)
}

func (b *Broker) keepWatch(ctx context.Context) {
	checked := time.Now()
	for remote.Sleep(ctx, watchEvery) {
		err := b.look(ctx)
		if ctx.Err() != nil {
			return
		}
		if err == nil && time.Since(checked) >= checkEvery {
			checked = time.Now()
			b.check(ctx)
		}
		switch isNew := b.watch.say(err); {
		case isNew && err != nil:
			b.log.Warn("the broker is away", "address", b.At, "error", err)
		case isNew:
			b.log.Info("the broker is back", "address", b.At)
		}
	}
}

// look asks for something that needs the broker and its metadata.
func (b *Broker) look(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	return b.admin.do(ctx, http.MethodGet, "namespaces/"+b.admin.space+"/messageTTL", nil, nil)
}

// check looks whether the namespace is still as it was when the mesh began.
func (b *Broker) check(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	wrong, err := b.wrong(ctx)
	if err != nil {
		return // it is looked again
	}
	if len(wrong) > 0 {
		wrong = []string{"the namespace " + b.admin.space + " has " + strings.Join(wrong, ", and ") + ": change it there"}
	}
	b.Say(b.log, "", wrong...)
}

// policies are those of a namespace that would act instead of the mesh.
type policies struct {
	TTL          *int `json:"message_ttl_in_seconds"`
	Expiration   *int `json:"subscription_expiration_time_minutes"`
	BacklogQuota map[string]struct {
		Policy string `json:"policy"`
	} `json:"backlog_quota_map"`
	Delayed *struct {
		Active bool `json:"active"`
	} `json:"delayed_delivery_policies"`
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

// caughtUp has the broker remove topics that nothing waits in, with their subscriptions.
const caughtUp = "delete_when_subscriptions_caught_up"

// wrong is what of the namespace, or of the broker where the namespace says nothing, would
// act instead of the mesh, and why that must not be.
func (b *Broker) wrong(ctx context.Context) (all []string, err error) {
	var p policies
	if err := b.admin.do(ctx, http.MethodGet, "namespaces/"+b.admin.space, nil, &p); err != nil {
		return nil, err
	}
	set := b.admin.runtime(ctx)
	b.replicated.Store(p.isReplicated(set))
	isSet := func(said *int, name string) bool {
		if said != nil {
			return *said > 0
		}
		n, err := strconv.Atoi(set[name])
		return err == nil && n > 0
	}
	if isSet(p.TTL, "ttlDurationDefaultInSeconds") {
		all = append(all, "a message TTL, which drops messages that wait")
	}
	if isSet(p.Expiration, "subscriptionExpirationTimeMinutes") {
		all = append(all, "a subscription expiration time, which drops queues that nobody consumes")
	}
	if p.Delayed != nil && !p.Delayed.Active || p.Delayed == nil && set["delayedDeliveryEnabled"] == "false" {
		all = append(all, "delayed delivery switched off, which brings failed messages back at once")
	}
	if p.Inactive != nil && p.Inactive.Delete && p.Inactive.Mode == caughtUp ||
		p.Inactive == nil && set["brokerDeleteInactiveTopicsEnabled"] == "true" && set["brokerDeleteInactiveTopicsMode"] == caughtUp {
		all = append(all, "the inactive topic policy "+caughtUp+", which removes queues that are empty for a while, so that what comes then is lost")
	}
	for _, quota := range p.BacklogQuota {
		if quota.Policy == "consumer_backlog_eviction" {
			return append(all, "the backlog quota policy consumer_backlog_eviction, which drops messages that wait"), nil
		}
	}
	return all, nil
}

// examine refuses a namespace in which the mesh could not keep its word.
func (b *Broker) examine(ctx context.Context) error {
	wrong, err := b.wrong(ctx)
	f, isForbidden := errors.AsType[forbidden](err)
	switch {
	case errors.Is(err, errNotThere):
		return b.Faultf(protocol.CodeUnavailable, "has no namespace %s: create it there, or name another by tenant and namespace", b.admin.space)
	case isForbidden:
		return b.refuses(f.why)
	case err != nil:
		return b.Faultf(protocol.CodeUnavailable, "cannot be reached over its admin interface %s: %s; start it, or correct admin_url", b.admin.base, remote.Trouble(err))
	case len(wrong) > 0:
		return protocol.Errorf(protocol.CodeConflict, "the namespace %s of the broker %s at %s has %s: change it there, or name another namespace", b.admin.space, b.Shown, b.At, strings.Join(wrong, ", and "))
	}
	return nil
}
