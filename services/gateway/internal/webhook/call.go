package webhook

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"go.opentelemetry.io/otel/propagation"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/ops/blobref"
	"github.com/waybill-mq/waybill/internal/ops/emit"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/redact"
	"github.com/waybill-mq/waybill/services/gateway/internal/egress"
)

const (
	handshakeTimeout       = 5 * time.Second
	idleConnTimeout        = 2 * time.Minute
	maxIdleConnsPerHost    = 64
	maxDrainBytes          = 64 << 10 // response bytes read so that the connection can be reused
	maxExcerptBytes        = 512      // response bytes included in an error message
	minTokenBytes          = 6        // shorter path segments and query values are not masked on their own in a response
	maxResponseHeaderBytes = 64 << 10
)

// HeaderPrefix marks the HTTP headers that carry message headers, in webhook calls and in publish
// requests.
const HeaderPrefix = "Waybill-Header-"

// PassthroughHeaders lists the message headers that keep their names in HTTP, without HeaderPrefix.
var PassthroughHeaders = []string{
	"content-type", protocol.HeaderCorrelation, protocol.HeaderTraceparent, protocol.HeaderTracestate, protocol.HeaderBaggage,
}

// message is a delivery together with its message headers.
type message struct {
	*client.Delivery

	headers map[string]string
}

// caller signs and sends the HTTP request for a delivery.
type caller struct {
	secrets    keyring
	httpClient *http.Client
	onCall     func(webhook string, result protocol.Outcome)
}

// newHTTPClient returns the HTTP client for webhook calls. It does not follow redirects, so
// messages go only to the URL that the operator configured. It uses no proxy, because a proxy would
// connect to addresses that targets has not checked.
func newHTTPClient(targets *egress.Policy) *http.Client {
	return &http.Client{
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Transport: &http.Transport{
			DialContext:            targets.DialContext,
			TLSHandshakeTimeout:    handshakeTimeout,
			ForceAttemptHTTP2:      true,
			DisableCompression:     true,
			MaxIdleConnsPerHost:    maxIdleConnsPerHost,
			IdleConnTimeout:        idleConnTimeout,
			MaxResponseHeaderBytes: maxResponseHeaderBytes,
		},
	}
}

// call posts a delivery to a webhook and returns a client.Handler result.
func (c *caller) call(ctx context.Context, d *record, m message) error {
	if _, isReference := blobref.Parse(m.Data); isReference {
		return client.Incompatible(blobref.ErrUnreadable)
	}
	keys, err := c.secrets.keysOf(d)
	if err != nil {
		return fmt.Errorf("webhook %s: %w", d.Name, err)
	}
	r, err := newRequest(ctx, d, keys, m, meshtime.Now())
	if err != nil {
		return client.Reject(err) // a retry cannot succeed
	}
	resp, err := c.httpClient.Do(r)
	if err != nil {
		c.count(ctx, d.Name, protocol.Failed)
		return fmt.Errorf("webhook %s: %w", d.Name, maskError(withoutURL(err), r.URL))
	}
	resp.Status = string(maskEcho([]byte(describeStatus(resp)), r.URL))
	defer resp.Body.Close() //nolint:errcheck // the body was already read
	if hasFollowUps(resp) {
		return c.emitFollowUps(ctx, d.Name, resp, m.Delivery)
	}
	if m.Delivery.KeepsResult() && outcomeOf(resp) == protocol.Acknowledged {
		return c.readResult(ctx, d.Name, resp, m.Delivery)
	}
	c.onCall(d.Name, outcomeOf(resp))
	// Read beyond the excerpt, so that a token that crosses its end is still recognized and masked.
	excerpt, _ := io.ReadAll(io.LimitReader(resp.Body, maxExcerptBytes+maxURL))
	_, _ = io.CopyN(io.Discard, resp.Body, maxDrainBytes)
	return handlerResult(d.Name, resp, maskEcho(excerpt, r.URL), meshtime.Now())
}

// readResult makes the body of a successful response the result of d. An incomplete body fails the attempt.
func (c *caller) readResult(ctx context.Context, name string, resp *http.Response, d *client.Delivery) error {
	body, err := io.ReadAll(io.LimitReader(resp.Body, clientwire.MaxKeptResultBytes+1))
	if err != nil {
		c.count(ctx, name, protocol.Failed)
		return fmt.Errorf("webhook %s: failed to read the result: %w", name, maskError(err, resp.Request.URL))
	}
	c.count(ctx, name, protocol.Acknowledged)
	d.SetResult(body)
	return nil
}

// emitFollowUps adds the follow-ups in resp to d and returns a client.Handler result. An error drops all of them.
func (c *caller) emitFollowUps(ctx context.Context, name string, resp *http.Response, d *client.Delivery) error {
	result, err := readFollowUps(resp.Body, emit.NewEmitter(d).Emit)
	c.count(ctx, name, result)
	if err == nil {
		return nil
	}
	err = fmt.Errorf("webhook %s: %w", name, maskError(err, resp.Request.URL))
	if result == protocol.Rejected {
		return client.Reject(err)
	}
	return err
}

// maskEcho returns the start of a response body with the request's query and path masked. Error
// pages often repeat them, and the excerpt is stored in the message's history and traces.
func maskEcho(body []byte, request *url.URL) []byte {
	const origin = "http://host"
	for _, part := range []string{"?" + request.RawQuery, request.EscapedPath()} {
		if len(part) > 1 {
			body = bytes.ReplaceAll(body, []byte(part), []byte(strings.TrimPrefix(redact.WebhookURL(origin+part), origin)))
		}
	}
	for _, token := range tokensOf(request) {
		if len(token) >= minTokenBytes {
			body = bytes.ReplaceAll(body, []byte(token), []byte(redact.Mask))
		}
	}
	return body[:min(len(body), maxExcerptBytes)]
}

// tokensOf returns the path segments and query values of a request, both encoded and decoded.
func tokensOf(request *url.URL) []string {
	var tokens []string
	for segment := range strings.SplitSeq(request.EscapedPath(), "/") {
		decoded, _ := url.PathUnescape(segment) // empty if the encoding is invalid
		tokens = append(tokens, segment, decoded)
	}
	for parameter := range strings.SplitSeq(request.RawQuery, "&") {
		name, value, _ := strings.Cut(parameter, "=")
		if strings.Trim(value, "=") == "" { // a bare token, possibly with base64 padding
			value = name
		}
		decoded, _ := url.QueryUnescape(value) // empty if the encoding is invalid
		tokens = append(tokens, value, decoded)
	}
	return tokens
}

// maskError applies maskEcho to an error of the HTTP client, which quotes malformed responses.
func maskError(err error, request *url.URL) error {
	if masked := string(maskEcho([]byte(err.Error()), request)); masked != err.Error() {
		return errors.New(masked)
	}
	return err
}

// withoutURL strips the request URL from err, because the URL may contain a token.
func withoutURL(err error) error {
	if e, ok := errors.AsType[*url.Error](err); ok {
		return e.Err
	}
	return err
}

// count records the result of a call that may have been interrupted.
func (c *caller) count(ctx context.Context, name string, result protocol.Outcome) {
	if result == protocol.Failed && errors.Is(ctx.Err(), context.Canceled) {
		result = protocol.Cancelled // the gateway is shutting down, or an operator cancelled the message
	}
	c.onCall(name, result)
}

// handlerResult converts a response to a client.Handler result. The Retry-After header of a 4xx or
// 5xx response delays the next attempt.
func handlerResult(name string, resp *http.Response, excerpt []byte, now time.Time) error {
	err := fmt.Errorf("webhook %s returned %s%s", name, resp.Status, formatExcerpt(excerpt))
	switch outcomeOf(resp) {
	case protocol.Acknowledged:
		return nil
	case protocol.Rejected:
		return client.Reject(err)
	case protocol.Snoozed:
		if after := retryAfter(resp.Header.Get("Retry-After"), now); after > 0 {
			return client.Snooze(after)
		}
		return client.Snooze(time.Second)
	default:
		if after := retryAfter(resp.Header.Get("Retry-After"), now); after > 0 && resp.StatusCode >= 400 {
			return client.RetryAfter(err, after)
		}
		return err
	}
}

func formatExcerpt(body []byte) string {
	text := strings.TrimSpace(strings.ToValidUTF8(string(body), "\uFFFD"))
	if text == "" {
		return ""
	}
	return ": " + text
}

// retryAfter parses a Retry-After header, in seconds or as a date. It returns 0 if the header is
// empty or invalid.
func retryAfter(header string, now time.Time) time.Duration {
	header = strings.TrimSpace(header)
	if seconds, err := strconv.ParseInt(header, 10, 64); err == nil {
		const limit = int64(protocol.MaxSchedule / time.Second)
		return time.Duration(max(min(seconds, limit), 0)) * time.Second
	}
	at, err := http.ParseTime(header)
	if err != nil {
		return 0
	}
	return max(min(at.Sub(now), protocol.MaxSchedule), 0)
}

// newRequest builds the signed HTTP request for a delivery. It contains the unchanged payload, the
// message headers with HeaderPrefix, and the delivery's metadata.
func newRequest(ctx context.Context, d *record, keys []signingKey, m message, at time.Time) (*http.Request, error) {
	signed, err := signatures(keys, m.ID, at, m.Data)
	if err != nil {
		return nil, err
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, d.URL, bytes.NewReader(m.Data))
	if err != nil {
		return nil, err
	}
	for name, value := range m.headers {
		r.Header.Set(HeaderPrefix+name, value)
	}
	for _, name := range PassthroughHeaders {
		// Header.Get ignores case, so it also finds a message header that is spelled differently.
		if value := cmp.Or(m.headers[name], r.Header.Get(HeaderPrefix+name)); value != "" {
			r.Header.Del(HeaderPrefix + name)
			r.Header.Set(name, value)
		}
	}
	if r.Header.Get("Content-Type") == "" {
		r.Header.Set("Content-Type", defaultContentType(m.Data))
	}
	propagation.TraceContext{}.Inject(ctx, propagation.HeaderCarrier(r.Header))
	for name, value := range map[string]string{
		"User-Agent":              "Waybill",
		"webhook-id":              m.ID,
		"webhook-timestamp":       strconv.FormatInt(at.Unix(), 10),
		"webhook-signature":       signed,
		protocol.HeaderMessageID:  m.ID,
		protocol.HeaderAttempt:    strconv.Itoa(m.Attempt),
		protocol.HeaderMaxRetries: formatNonZero(m.MaxRetries),
		protocol.HeaderGeneration: formatNonZero(m.Generation),
		protocol.HeaderGroup:      m.Group,
		protocol.HeaderPriority:   formatNonZero(int(m.Priority)),
		"Waybill-Webhook":         d.Name,
		"Waybill-Execution":       m.Execution,
		"Waybill-Route":           m.Route,
		"Waybill-Topic":           m.Topic,
		clientwire.HeaderSignal:   m.Signal(),
	} {
		if value != "" {
			r.Header.Set(name, value)
		}
	}
	if m.HasResults() || m.Skipped() > 0 {
		r.Header.Set(clientwire.HeaderResultCount, strconv.Itoa(m.ResultCount()))
		r.Header.Set(clientwire.HeaderSkipped, strconv.Itoa(m.Skipped()))
	}
	return r, checkSendable(r.Header)
}

// defaultContentType returns the type of a payload whose publisher has set none. Web frameworks parse JSON only if it has
// its type, and otherwise give the handler an empty body.
func defaultContentType(payload []byte) string {
	if json.Valid(bytes.TrimPrefix(payload, []byte("\uFEFF"))) {
		return "application/json"
	}
	return "application/octet-stream"
}

// checkSendable rejects header values that are valid in NATS but not in HTTP.
func checkSendable(headers http.Header) error {
	for name, values := range headers {
		if strings.ContainsFunc(values[0], func(c rune) bool { return c < ' ' && c != '\t' || c == 0x7f }) {
			return protocol.Errorf(protocol.CodeInvalidArgs, "cannot send the message over HTTP: header %s contains a control character", name)
		}
	}
	return nil
}

// formatNonZero formats n in decimal, or returns the empty string for 0.
func formatNonZero(n int) string {
	if n == 0 {
		return ""
	}
	return strconv.Itoa(n)
}
