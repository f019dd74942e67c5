package scope

import (
	"fmt"
	"hash/fnv"
	"regexp"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// DiagnosisPrefix is the reserved prefix of the execution ids and topics to which the mesh's
// diagnostic check sends its test messages.
const DiagnosisPrefix = "waybill-diagnosis-"

// diagnosisName matches a generated diagnostic name: a timestamp, a random part, a sequence number
// and an optional broker tag.
var diagnosisName = regexp.MustCompile(`\A` + DiagnosisPrefix + `[0-9a-f]+-[A-Z2-7]{10}-[0-9]+(-([0-9a-f]{8}))?(\.[0-9]+)?\z`)

// IsDiagnostic reports whether queue, given by its full name in the mesh, belongs to a diagnostic
// run. Such queues are excluded from all counters.
func IsDiagnostic(queue string) bool {
	return strings.HasPrefix(strings.TrimPrefix(queue, QueuePrefix), DiagnosisPrefix)
}

// DiagnosticTag returns the tag that marks the diagnostic names for the broker with the given id.
func DiagnosticTag(broker string) string {
	h := fnv.New32a()
	h.Write([]byte(broker))
	return fmt.Sprintf("%08x", h.Sum32())
}

// ParseDiagnosticTag returns the broker tag in a diagnostic execution id or topic, or "" if name
// has none.
func ParseDiagnosticTag(name string) string {
	if parts := diagnosisName.FindStringSubmatch(name); parts != nil {
		return parts[2]
	}
	return ""
}

// CheckReserved returns INVALID_NAME if name, an execution id or topic, starts with DiagnosisPrefix
// but is not a generated diagnostic name. If such a name were allowed, its messages would be
// missing from all counters.
func CheckReserved(name string) error {
	if !strings.HasPrefix(name, DiagnosisPrefix) || diagnosisName.MatchString(name) {
		return nil
	}
	return protocol.Errorf(protocol.CodeInvalidName, "%.200q has the reserved prefix %s: choose another name", name, DiagnosisPrefix)
}
