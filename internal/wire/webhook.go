package wire

import (
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// DefaultWebhookTimeoutMs is the time limit of one call of a webhook.
const DefaultWebhookTimeoutMs = 30000

// WebhookRetryPeriod is how long after its first failure a webhook's message is retried, unless max_retries is set.
const WebhookRetryPeriod = 24 * time.Hour

// WebhookPrefix and a webhook's name form the name of its subscription and of its default consumer group.
const WebhookPrefix = "webhook:"

// IsWebhook reports whether s has the name of a webhook's subscription. Other subscriptions are by default named after
// their route or topic, which does not count.
func (s *Subscription) IsWebhook() bool {
	name := s.Name
	if s.Execution != "" {
		name = strings.TrimSuffix(name, scope.SubscriptionName("", s.Execution))
	}
	return strings.HasPrefix(name, WebhookPrefix) && (name != s.Topic || name == s.Group)
}

// WebhookOverlap is how long calls are signed with both the old and the new secret after a
// rotation.
const WebhookOverlap = 24 * time.Hour

// WebhookSpec configures a webhook. It consumes either a queue, given by Execution and Route, or a
// topic, through a durable subscription. Zero values take the defaults of SubscriptionSpec unless
// noted.
type WebhookSpec struct {
	URL       string `json:"url"` // http or https
	Execution string `json:"execution,omitempty"`
	Route     string `json:"route,omitempty"`
	Topic     string `json:"topic,omitempty"`
	// ObserverID or Group names the durable queue for a topic. The default is the consumer group
	// webhook:<name>. Only one gateway at a time can hold an observer ID.
	ObserverID string `json:"observer_id,omitempty"`
	Group      string `json:"group,omitempty"`
	// Concurrency is the maximum number of concurrent calls per gateway.
	Concurrency int `json:"concurrency,omitempty"`
	// QueueOptions.TimeoutMs defaults to DefaultWebhookTimeoutMs.
	protocol.QueueOptions
}

// Webhook is a handler that is called over HTTP. It never includes the signing secrets.
type Webhook struct {
	Name string `json:"name"` // [A-Za-z0-9_-]{1,64}
	WebhookSpec
	// SecretRef is the reference to the signing secret. It is empty if the mesh stores the secret. A
	// gateway that cannot resolve the reference does not run the webhook.
	SecretRef string    `json:"secret_ref,omitempty"`
	Revision  uint64    `json:"revision" audit:"revision"` // increases with each change
	CreatedAt time.Time `json:"created_at"`
	UpdatedAt time.Time `json:"updated_at"`
}

// WebhookSetRequest creates a webhook, or replaces one if Replace is set. It fails with CONFLICT if
// the webhook already exists or has a different revision, and with NOT_FOUND if there is no webhook
// to replace.
type WebhookSetRequest struct {
	Name string `json:"name"`
	WebhookSpec
	// Secret is required to create a webhook, and must be empty to replace one, which keeps its
	// secrets. It is "whsec_" followed by 24 to 64 bytes in base64, or a reference that each gateway
	// resolves: {file:NAME} or {env:WAYBILL_WEBHOOK_SECRET_NAME}. No reply contains the secret.
	Secret  string `json:"secret,omitempty"`
	Replace bool   `json:"replace,omitempty"`
	// Revision, if not 0, is the revision that the replaced webhook must have.
	Revision uint64 `json:"revision,omitempty"`
}

// WebhookRequest names a webhook.
type WebhookRequest struct {
	Name string `json:"name" audit:"webhook"`
}

// WebhookRotateRequest sets a new signing secret, given as in WebhookSetRequest. Calls are signed
// with both secrets for WebhookOverlap.
type WebhookRotateRequest struct {
	Name   string `json:"name" audit:"webhook"`
	Secret string `json:"secret"`
}

// WebhooksRequest lists up to Limit webhooks (default and maximum 1,000) in name order, starting
// after After.
type WebhooksRequest struct {
	After string `json:"after,omitempty"`
	Limit int    `json:"limit,omitempty"`
}

// WebhooksPage is the reply to WebhooksRequest.
type WebhooksPage struct {
	Webhooks []Webhook `json:"webhooks"`
	More     bool      `json:"more,omitempty"`
}
