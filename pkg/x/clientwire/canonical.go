package clientwire

import (
	"bytes"
	"encoding/json"
	"strconv"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// CanonicalizeOptions rewrites the JSON values of queue options in the form that every release reads, such as 30000 for
// a timeout_ms of "30s". It leaves invalid values and unknown options for the receiver to refuse.
func CanonicalizeOptions(options map[string]json.RawMessage) {
	for name, value := range options {
		var parsed protocol.QueueOptions
		if !bytes.HasPrefix(value, []byte(`"`)) || parsed.Set(name, value) != nil {
			continue
		}
		if encoded, err := json.Marshal(parsed); err == nil {
			_ = json.Unmarshal(encoded, &options) // replaces the one option that is set
		}
	}
}

// CanonicalHeader returns the value of a publish header in the form that every release reads, such as "5000" for a
// Waybill-Delay-Ms of "5s". It returns the value unchanged if it is invalid, or if the header has no type.
func CanonicalHeader(name, value string) string {
	is := func(header string) bool { return strings.EqualFold(name, header) }
	switch {
	case is(protocol.HeaderDelayMs), is(protocol.HeaderTTL), is(protocol.HeaderPriority), is(HeaderSignalTimeout):
		if n, err := typed.ParseNamedInt(name, value); err == nil {
			return strconv.FormatInt(n, 10)
		}
	case is(protocol.HeaderDeliverAt), is(protocol.HeaderExpiresAt):
		if at, err := typed.ParseTime(value); err == nil {
			return at.Format(time.RFC3339Nano)
		}
	case is(protocol.HeaderUniqueReplace):
		if replace, err := typed.ParseBool(value); err == nil {
			return strconv.FormatBool(replace)
		}
	}
	return value
}
