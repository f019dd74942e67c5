//go:build !no_pulsar

package pulsar

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// Errors for the admin API's 404 and 409 responses.
var (
	errNotFound      = errors.New("not found")
	errAlreadyExists = errors.New("already exists")
)

// forbiddenError is a 401 or 403 response from the admin API.
type forbiddenError struct{ reason string }

func (f forbiddenError) Error() string { return f.reason }

// adminClient is a client for Pulsar's HTTP admin API.
type adminClient struct {
	client    http.Client
	endpoints *driverutil.Endpoints
	token     func() string
	namespace string // "tenant/namespace"
	// Health checks have their own limit, so that a busy broker does not appear to be down.
	requests, pings *requestLimit
}

func newAdminClient(b *Broker, c driver.Config) (*adminClient, error) {
	endpoints, err := b.NewEndpoints(c, adminURLSpec)
	if err != nil {
		return nil, err
	}
	if endpoints.User() != nil {
		return nil, b.Errorf(protocol.CodeInvalidArgs, "has credentials in admin_url; remove them, because the admin API uses the token in url or the client certificate")
	}
	dialTLS := func(ctx context.Context, network, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, dialTimeout)
		defer cancel()
		return b.TLS.DialContext(ctx, network, address)
	}
	return &adminClient{
		endpoints: endpoints, token: b.token, namespace: b.o.Tenant + "/" + b.o.Namespace,
		requests: newRequestLimit(endpoints.Addresses()), pings: newRequestLimit(endpoints.Addresses()),
		client: http.Client{CheckRedirect: forwardToken, Transport: &http.Transport{
			MaxIdleConnsPerHost: maxAdminRequests, IdleConnTimeout: time.Minute, DialContext: (&net.Dialer{Timeout: dialTimeout}).DialContext, DialTLSContext: dialTLS,
		}},
	}, nil
}

func (a *adminClient) close(ctx context.Context) {
	a.requests.close(ctx)
	a.pings.close(ctx)
	a.client.CloseIdleConnections()
}

// forwardToken keeps the token when a broker redirects a request to the broker that owns the topic.
// The HTTP client would drop it for another host name. The token never moves from HTTPS to HTTP, and
// does not follow other redirects, such as that of a proxy to a login page.
func forwardToken(next *http.Request, via []*http.Request) error {
	const maxRedirects = 10
	if len(via) >= maxRedirects {
		return errors.New("too many redirects")
	}
	next.Header.Del("Authorization")
	toBroker := next.Response.StatusCode == http.StatusTemporaryRedirect && strings.HasPrefix(next.URL.Path, "/admin/")
	if token := via[0].Header.Get("Authorization"); token != "" && toBroker && (via[0].URL.Scheme == "http" || next.URL.Scheme == "https") {
		next.Header.Set("Authorization", token) //nolint:gosec // the owning broker needs the token
	}
	return nil
}

var standardPorts = map[string]string{"http": ":80", "https": ":443"}

// do sends a request for a path relative to /admin/v2/. body and into are optional JSON values. If
// an address does not respond or reports a server error, do repeats the request at the next one, so
// the request must be idempotent.
func (a *adminClient) do(ctx context.Context, method, path string, body, into any) error {
	return a.doWithin(ctx, a.requests, method, path, body, into)
}

// ping sends a request that needs the metadata store.
func (a *adminClient) ping(ctx context.Context) error {
	return a.doWithin(ctx, a.pings, http.MethodGet, "namespaces/"+a.namespace+"/messageTTL", nil, nil)
}

func (a *adminClient) doWithin(ctx context.Context, limit *requestLimit, method, path string, body, into any) (err error) {
	var sent []byte
	if body != nil {
		if sent, err = json.Marshal(body); err != nil {
			return err
		}
	}
	var r response
	if err := a.endpoints.Try(ctx, func(ctx context.Context, at *url.URL) error {
		host := strings.TrimSuffix(at.Host, standardPorts[at.Scheme]) // a proxy may match the Host header exactly
		r = limit.do(ctx, at.Host, func(ctx context.Context) response {
			return a.send(ctx, method, at.Scheme+"://"+host+"/admin/v2/"+path, sent)
		})
		if r.err == nil && r.status >= http.StatusInternalServerError {
			return statusError(r.status, r.data)
		}
		return r.err
	}); err != nil {
		return err
	}
	if err := statusError(r.status, r.data); err != nil || into == nil || len(r.data) == 0 { // an unset policy has no body
		return err
	}
	if text, ok := into.(*plainText); ok {
		*text = plainText(r.data)
		return nil
	}
	return json.Unmarshal(r.data, into)
}

// plainText receives a response that is not JSON.
type plainText string

// response is the result of one HTTP request.
type response struct {
	status int
	data   []byte
	err    error
}

func (a *adminClient) send(ctx context.Context, method, address string, body []byte) response {
	request, err := http.NewRequestWithContext(ctx, method, address, bytes.NewReader(body))
	if err != nil {
		return response{err: err}
	}
	request.Header.Set("Content-Type", "application/json")
	if token := a.token(); token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	reply, err := a.client.Do(request)
	if err != nil {
		return response{err: err}
	}
	defer reply.Body.Close() //nolint:errcheck // read-only body
	data, err := io.ReadAll(reply.Body)
	return response{reply.StatusCode, data, err}
}

func statusError(status int, data []byte) error {
	const limit = 200
	switch {
	case status < http.StatusMultipleChoices:
		return nil
	case status == http.StatusNotFound:
		return errNotFound
	case status == http.StatusConflict:
		return errAlreadyExists
	}
	reason := fmt.Sprintf("HTTP status %d: %.*s", status, limit, errorText(status, data))
	if status == http.StatusUnauthorized || status == http.StatusForbidden {
		return forbiddenError{reason}
	}
	return errors.New(reason)
}

// errorText extracts a readable message from an error response, which is usually JSON and sometimes
// HTML.
func errorText(status int, data []byte) string {
	var reply struct {
		Reason string `json:"reason"`
	}
	switch {
	case json.Unmarshal(data, &reply) == nil && reply.Reason != "":
		return reply.Reason
	case bytes.HasPrefix(bytes.TrimSpace(data), []byte("<")), len(data) == 0:
		return http.StatusText(status)
	}
	return strings.Join(strings.Fields(string(data)), " ")
}

// topicPath returns the API path for a fully qualified topic name.
func topicPath(topic string) string {
	at := strings.Split(strings.Replace(topic, "://", "/", 1), "/")
	for i := range at {
		at[i] = url.PathEscape(at[i])
	}
	return strings.Join(at, "/")
}

// createTopic creates a topic if it does not exist.
func (a *adminClient) createTopic(ctx context.Context, topic string) error {
	return ignore(errAlreadyExists, a.do(ctx, http.MethodPut, topicPath(topic), nil, nil))
}

// checkUnpartitioned returns CONFLICT for a partitioned topic. The driver would count such a topic
// as empty, so Waybill could delete it while it still holds messages.
func (a *adminClient) checkUnpartitioned(ctx context.Context, topic string) error {
	var stats struct {
		Partitions int `json:"partitions"`
	}
	if err := a.do(ctx, http.MethodGet, topicPath(topic)+"/partitions", nil, &stats); err != nil || stats.Partitions == 0 {
		return ignore(errNotFound, err)
	}
	return protocol.Errorf(protocol.CodeConflict, "topic %s has %d partitions, but a queue must not be partitioned; drain and delete it (pulsar-admin topics delete-partitioned-topic), or use another name",
		topic, stats.Partitions)
}

// removeTopic deletes a topic and its messages, even if it is in use.
func (a *adminClient) removeTopic(ctx context.Context, topic string) error {
	return ignore(errNotFound, a.do(ctx, http.MethodDelete, topicPath(topic)+"?force=true", nil, nil))
}

func ignore(expected, err error) error {
	if errors.Is(err, expected) {
		return nil
	}
	return err
}

// position is where a subscription begins.
//
//nolint:tagliatelle // Pulsar's own names
type position struct {
	LedgerID int64 `json:"ledgerId"`
	EntryID  int64 `json:"entryId"`
	Index    int   `json:"partitionIndex"`
}

var (
	earliest = position{-1, -1, -1}
	latest   = position{1<<63 - 1, 1<<63 - 1, -1}
)

// precedes reports whether the message with the given ID was stored after p.
func (p position) precedes(id pulsar.MessageID) bool {
	return cmp.Or(cmp.Compare(p.LedgerID, id.LedgerID()), cmp.Compare(p.EntryID, id.EntryID())) < 0
}

// lastPosition returns the position of a topic's newest message, or latest if the broker reports none.
func (a *adminClient) lastPosition(ctx context.Context, topic string) (position, error) {
	last := latest
	err := a.do(ctx, http.MethodGet, topicPath(topic)+"/lastMessageId", nil, &last)
	return last, ignore(errNotFound, err)
}

// subscribe creates a subscription if it does not exist.
func (a *adminClient) subscribe(ctx context.Context, topic, subscription string, from position) error {
	err := a.do(ctx, http.MethodPut, topicPath(topic)+"/subscription/"+url.PathEscape(subscription), from, nil)
	return ignore(errAlreadyExists, err)
}

func (a *adminClient) hasSubscription(ctx context.Context, at source) (bool, error) {
	var names []string
	err := a.do(ctx, http.MethodGet, topicPath(at.topic)+"/subscriptions", nil, &names)
	return slices.Contains(names, at.subscription), ignore(errNotFound, err)
}

func (a *adminClient) unsubscribe(ctx context.Context, topic, subscription string) error {
	err := a.do(ctx, http.MethodDelete, topicPath(topic)+"/subscription/"+url.PathEscape(subscription)+"?force=true", nil, nil)
	return ignore(errNotFound, err)
}

// subscriptionStats holds the broker's statistics for a subscription.
//
//nolint:tagliatelle // Pulsar's own names
type subscriptionStats struct {
	Backlog int64 `json:"msgBacklog"`      // unacknowledged messages
	Delayed int64 `json:"msgDelayed"`      // the part of Backlog that the broker knows to be delayed
	Unacked int64 `json:"unackedMessages"` // sent to consumers; unlike Backlog, it counts each message of a batch
	// Consumers is empty if the request excluded consumers.
	Consumers []struct{} `json:"consumers"`
}

// count returns a subscription's statistics, or the zero value if it does not exist.
func (a *adminClient) count(ctx context.Context, topic, subscription string) (subscriptionStats, error) {
	var stats struct {
		Subscriptions map[string]subscriptionStats `json:"subscriptions"`
	}
	err := a.do(ctx, http.MethodGet, topicPath(topic)+"/stats?getPreciseBacklog=true&subscriptionBacklogSize=false&excludePublishers=true&excludeConsumers=true", nil, &stats)
	return stats.Subscriptions[subscription], ignore(errNotFound, err)
}

// consumers returns the number of consumers of a subscription.
func (a *adminClient) consumers(ctx context.Context, topic, subscription string) (int64, error) {
	var stats struct {
		Subscriptions map[string]subscriptionStats `json:"subscriptions"`
	}
	err := a.do(ctx, http.MethodGet, topicPath(topic)+"/stats?subscriptionBacklogSize=false&excludePublishers=true", nil, &stats)
	return int64(len(stats.Subscriptions[subscription].Consumers)), ignore(errNotFound, err)
}

// runtimeConfig returns the broker's configuration, or nil if it cannot be read, for example for
// lack of permission.
func (a *adminClient) runtimeConfig(ctx context.Context) (set map[string]string) {
	if a.do(ctx, http.MethodGet, "brokers/configuration/runtime", nil, &set) != nil {
		return nil
	}
	return set
}
