package clientwire

import (
	"net/url"
	"strings"
)

// ReplyPublisherPrefix starts the reply subject token that names a message's publisher. This is
// cheaper than a header, and any NATS client can add the token to its inbox prefix.
const ReplyPublisherPrefix = "by="

// MaxPublisher is the maximum length of an encoded publisher name, in bytes.
const MaxPublisher = 96

// PublisherToken returns the reply subject token for a publisher name. It percent-encodes unsafe
// bytes and truncates the encoded name to MaxPublisher bytes.
func PublisherToken(name string) string {
	var b strings.Builder
	b.WriteString(ReplyPublisherPrefix)
	for i := range len(name) {
		c := name[i]
		const digits = "0123456789ABCDEF"
		need := 1
		if !isTokenSafe(c) {
			need = 3
		}
		if b.Len()-len(ReplyPublisherPrefix)+need > MaxPublisher {
			break
		}
		if need == 1 {
			b.WriteByte(c)
			continue
		}
		b.Write([]byte{'%', digits[c>>4], digits[c&15]})
	}
	return b.String()
}

func isTokenSafe(c byte) bool {
	return c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || strings.IndexByte("-_/:@+=", c) >= 0
}

// PublisherOf returns the encoded publisher name in a reply subject, or "" if the name is absent or
// longer than MaxPublisher. The owner of a user's inbox takes precedence over a self-reported name.
func PublisherOf(reply string) string {
	if user := UserOfInbox(reply); user != "" && len(user) <= MaxPublisher {
		return user
	}
	_, rest, found := strings.Cut(reply, "."+ReplyPublisherPrefix)
	if !found {
		return ""
	}
	name, _, more := strings.Cut(rest, ".")
	if !more || len(name) > MaxPublisher {
		return ""
	}
	return name
}

// PublisherName decodes a name returned by PublisherOf. It returns a malformed name unchanged.
func PublisherName(written string) string {
	name, err := url.PathUnescape(written)
	if err != nil {
		return written
	}
	return strings.ToValidUTF8(name, "\uFFFD")
}
