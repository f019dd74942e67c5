// Package redact removes secrets from URLs before they are printed, logged or returned.
package redact

import (
	"errors"
	"io"
	"net/url"
	"regexp"
	"strings"
)

// Mask replaces a secret.
const Mask = "xxxxx"

const (
	schemePattern = `[A-Za-z][A-Za-z0-9+.-]*://`
	hostPattern   = `\s*(\[[\w:.%]+\]|[\pL\w.-]*)(:\d{0,5})?\s*`
)

var (
	schemePrefix = regexp.MustCompile(`^\s*` + schemePattern)
	nextInList   = regexp.MustCompile(`,\s*(nats|tls|wss?|amqps?|stomps?|rediss?|pulsar|pulsar\+ssl)://`)
	hostList     = regexp.MustCompile(`^` + hostPattern + `(,` + hostPattern + `)*$`)
	longSegment  = regexp.MustCompile(`[^/]{20,}`)
	httpPath     = regexp.MustCompile(`^(\s*` + schemePattern + `[^/?#]*/)[^?#]+`)
	urlInText    = regexp.MustCompile(schemePattern + `\S*[^\s"'\x60:;,.)\]}]`)
	wordWithAt   = regexp.MustCompile(`[^\s"'\x60]\S*@\S*[^\s"'\x60:;,.)}]`)
	reference    = regexp.MustCompile(`^\{(file|env):[\w-][\w.-]{0,127}\}$`)
	maskedPart   = regexp.MustCompile(`[:/=#?&]` + Mask + `([@&/?#]|$)`) //nolint:gocritic // the repetition comes from Mask
)

// URL returns address, a URL or a comma-separated list of URLs, with these parts masked:
//
//   - a password, or a user name without a password, which NATS treats as a token;
//   - query values and the fragment;
//   - HTTP path segments of 20 or more characters, which may be tokens.
//
// A password or query value that is a secret reference (see IsReference) is kept.
//
// It accepts malformed input. If the host cannot be told apart from the credentials, it
// masks everything after the scheme.
func URL(address string) string {
	urls := splitList(address)
	for i := range urls {
		urls[i], _ = maskURL(urls[i])
	}
	return strings.Join(urls, ",")
}

// WebhookURL is like URL for one HTTP URL, but masks its whole path. Receivers put tokens of any
// length there.
func WebhookURL(address string) string {
	masked, _ := maskURL(address)
	return httpPath.ReplaceAllString(masked, "${1}"+Mask)
}

// splitList splits only at commas that precede a scheme: others may be part of a password.
func splitList(address string) (urls []string) {
	for {
		next := nextInList.FindStringIndex(address)
		if next == nil {
			return append(urls, address)
		}
		urls, address = append(urls, address[:next[0]]), address[next[0]+1:]
	}
}

// maskURL masks one URL. It also reports whether a client library could mistake part of
// the credentials for a host, port or path.
func maskURL(address string) (masked string, ambiguous bool) {
	scheme := schemePrefix.FindString(address)
	host, tail := address[len(scheme):], ""
	if end := strings.IndexAny(host, "/?#"); end >= 0 {
		host, tail = host[:end], host[end:]
	}
	credentials := ""
	if at := strings.LastIndexByte(host, '@'); at >= 0 {
		credentials, ambiguous = Mask+"@", strings.Contains(host[:at], ",")
		if user, password, _ := strings.Cut(host[:at], ":"); password != "" && !strings.ContainsAny(user, "@,") {
			credentials = user + ":" + maskValue(password) + "@"
		}
		host = host[at+1:]
	}
	if strings.Contains(tail, "@") || !hostList.MatchString(host) {
		return scheme + Mask, true
	}
	return scheme + credentials + host + maskTail(scheme, tail), ambiguous
}

// maskTail masks the path, query and fragment.
func maskTail(scheme, tail string) string {
	tail, _, hasFragment := strings.Cut(tail, "#")
	masked, query, _ := strings.Cut(tail, "?")
	if strings.Contains(strings.ToLower(scheme), "http") {
		masked = longSegment.ReplaceAllString(masked, Mask)
	}
	if query != "" {
		parameters := strings.Split(query, "&")
		for i, parameter := range parameters {
			parameters[i] = Mask // a bare token, possibly with base64 padding
			if name, value, _ := strings.Cut(parameter, "="); strings.Trim(value, "=") != "" {
				parameters[i] = name + "=" + maskValue(value)
			}
		}
		masked += "?" + strings.Join(parameters, "&")
	}
	if hasFragment {
		masked += "#" + Mask
	}
	return masked
}

// maskValue returns Mask, or value if it only refers to a secret.
func maskValue(value string) string {
	if IsReference(value) {
		return value
	}
	return Mask
}

// IsReference reports whether text is {file:NAME} or {env:NAME}, the name of a secret that a
// Waybill service reads from a file or an environment variable. NAME is never a path.
func IsReference(text string) bool { return reference.MatchString(text) }

// IsMasked reports whether a part of address is Mask. Use it to refuse a URL that was
// copied from redacted output.
func IsMasked(address string) bool { return maskedPart.MatchString(address) }

// errMalformed replaces an error that could reveal credentials. Its text contains no example URL,
// because Writer would mask it.
var errMalformed = errors.New("the URL is malformed or ambiguous: write credentials as user:password@host:port and percent-encode their special characters")

// Error returns a printable form of err, which must be the non-nil result of parsing or
// dialing address. It replaces errors that may quote part of the credentials.
func Error(err error, address string) error {
	if _, ok := errors.AsType[*url.Error](err); ok {
		return errMalformed
	}
	for _, one := range splitList(address) {
		if _, ambiguous := maskURL(one); ambiguous {
			return errMalformed
		}
	}
	return err
}

// Text applies URL to every URL in text. It finds only URLs that have a scheme and no
// white space, so prefer URL wherever a value is known to be an address.
func Text(text string) string { return urlInText.ReplaceAllStringFunc(text, URL) }

// Writer returns a writer that applies Text to each write and passes the result to w.
// In "unexpected argument" errors it also masks addresses without a scheme, such as token@host:4222.
func Writer(w io.Writer) io.Writer { return writer{w} }

type writer struct{ to io.Writer }

func (w writer) Write(p []byte) (int, error) {
	text := Text(string(p))
	if strings.Contains(text, "unexpected argument") { // elsewhere, name@host is not a secret
		text = wordWithAt.ReplaceAllStringFunc(text, maskSchemeless)
	}
	if _, err := io.WriteString(w.to, text); err != nil {
		return 0, err
	}
	return len(p), nil
}

// maskSchemeless masks a word that contains "@", unless it is a URL, which Text has already
// masked, or the queue of a consumer group (topic::@group).
func maskSchemeless(word string) string {
	beforeAt, _, _ := strings.Cut(word, "@")
	if strings.Contains(beforeAt, "://") || strings.HasSuffix(beforeAt, "::") {
		return word
	}
	return URL(word)
}
