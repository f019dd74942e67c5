package protocol

// HeaderTTL and HeaderExpiresAt set the expiry of a publish: the time at which the message is discarded
// unless its first attempt has started. At most one may be set.
const (
	// HeaderTTL is the time to live in milliseconds, counted from when the message is due.
	HeaderTTL = "Waybill-Ttl-Ms"
	// HeaderExpiresAt is a time in RFC 3339 with a time zone, or in Unix milliseconds. A message that was
	// published with either header is stored and delivered with this one, in Unix milliseconds.
	HeaderExpiresAt = "Waybill-Expires-At"
)

// MaxTTL is the longest time to live: ten years.
const MaxTTL = MaxSchedule
