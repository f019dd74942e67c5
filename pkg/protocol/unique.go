package protocol

// Headers of a publish with a unique key. Their names are case-sensitive, and neither is delivered.
const (
	// HeaderUniqueKey is a key of at most MaxUniqueKey bytes that the message holds while it is pending:
	// ready, delayed or in flight. Another publish with the same key is not stored while the message is ready or
	// delayed. While it is in flight, one is stored, and waits until the message has finished. A key
	// applies to one queue, and for jobs to one function. Topics do not support it.
	HeaderUniqueKey = "Waybill-Unique-Key"
	// HeaderUniqueReplace is "true" to store the message and discard the one that holds its unique key.
	// If that message is in flight, it finishes its attempt first and is not retried.
	HeaderUniqueReplace = "Waybill-Unique-Replace"
)

// MaxUniqueKey is the maximum length of a unique key, in bytes.
const MaxUniqueKey = 256

// CheckUniqueKey returns LIMIT_EXCEEDED if key is too long, and INVALID_ARGS if it is empty or is not a
// valid header value.
func CheckUniqueKey(key string) error {
	switch {
	case key == "":
		return Errorf(CodeInvalidArgs, "the unique key is missing or empty: set one, or omit both the key and the replace option")
	case len(key) > MaxUniqueKey:
		return Errorf(CodeLimitExceeded, "the unique key of %d bytes exceeds the limit of %d: use a hash of it", len(key), MaxUniqueKey)
	default:
		return CheckHeaderValue(HeaderUniqueKey, key)
	}
}
