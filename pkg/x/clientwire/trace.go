package clientwire

import (
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Limits on propagated trace context, from W3C Baggage and W3C Trace Context. Longer lists are
// truncated at a member boundary.
const (
	MaxBaggage           = 8192 // bytes
	MaxBaggageMembers    = 64
	MaxTracestate        = 512 // bytes
	MaxTracestateMembers = 32
)

// SanitizeTrace removes invalid trace context from headers: a malformed traceparent, a tracestate
// without a traceparent, and tracestate and baggage members beyond their limits. Invalid trace
// context never causes a publish to be rejected.
func SanitizeTrace(headers map[string][]string) {
	if values, ok := headers[protocol.HeaderTraceparent]; ok && (len(values) != 1 || !validTraceparent(values[0])) {
		delete(headers, protocol.HeaderTraceparent)
	}
	if _, ok := headers[protocol.HeaderTraceparent]; !ok {
		delete(headers, protocol.HeaderTracestate)
	}
	truncateHeader(headers, protocol.HeaderTracestate, MaxTracestate, MaxTracestateMembers)
	truncateHeader(headers, protocol.HeaderBaggage, MaxBaggage, MaxBaggageMembers)
}

// TruncateBaggage returns the leading members of a baggage value that fit in MaxBaggage and
// MaxBaggageMembers.
func TruncateBaggage(value string) string { return truncateList(value, MaxBaggage, MaxBaggageMembers) }

func truncateHeader(headers map[string][]string, name string, maxBytes, members int) {
	values, ok := headers[name]
	if !ok || len(values) == 1 && fits(values[0], maxBytes, members) {
		return
	}
	if value := truncateList(strings.Join(values, ","), maxBytes, members); value != "" {
		headers[name] = []string{value}
		return
	}
	delete(headers, name)
}

func fits(list string, maxBytes, members int) bool {
	return len(list) <= maxBytes && strings.Count(list, ",") < members
}

// truncateList returns the longest prefix of whole members of a comma-separated list that fits both
// limits.
func truncateList(list string, maxBytes, members int) string {
	all := strings.Split(list, ",")
	n, size := 0, -1
	for n < len(all) && n < members && size+1+len(all[n]) <= maxBytes {
		size += 1 + len(all[n])
		n++
	}
	return strings.Join(all[:n], ",")
}

// validTraceparent reports whether value is <version>-<trace id>-<parent id>-<flags> in lowercase
// hexadecimal, with non-zero IDs. Versions after 00 may append fields after another dash. Version
// ff is invalid.
func validTraceparent(value string) bool {
	const length = len("00-0123456789abcdef0123456789abcdef-0123456789abcdef-01")
	if len(value) < length || len(value) > length && (value[:2] == "00" || value[length] != '-') {
		return false
	}
	version, trace, parent, flags := value[:2], value[3:35], value[36:52], value[53:length]
	return value[2] == '-' && value[35] == '-' && value[52] == '-' && version != "ff" &&
		isHex(version) && isHex(trace) && isHex(parent) && isHex(flags) && !isZero(trace) && !isZero(parent)
}

func isHex(s string) bool { return strings.Trim(s, "0123456789abcdef") == "" }

func isZero(s string) bool { return strings.Trim(s, "0") == "" }
