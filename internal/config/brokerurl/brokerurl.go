// Package brokerurl handles broker URLs that list several addresses, such as
// amqp://user:password@host1:5672,host2:5672/vhost. net/url cannot parse them.
package brokerurl

import "strings"

// Split returns one URL for each address that text lists, in order. The URLs differ only in their
// host and port. Split does not validate text, and returns at least one element.
func Split(text string) []string {
	scheme, rest, found := strings.Cut(text, "://")
	if !found {
		return []string{text}
	}
	end := strings.IndexAny(rest, "/?#")
	if end < 0 {
		end = len(rest)
	}
	start := strings.LastIndexByte(rest[:end], '@') + 1
	urls := strings.Split(rest[start:end], ",")
	for i, address := range urls {
		urls[i] = scheme + "://" + rest[:start] + address + rest[end:]
	}
	return urls
}
