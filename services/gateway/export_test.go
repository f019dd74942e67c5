package gateway

// Functions exported for the fuzz tests.
var (
	RetryAfter   = retryAfter
	CheckWebhook = checkWebhook
	SecretKey    = secretKey
)
