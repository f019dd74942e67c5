package telemetry

import (
	"net/url"
	"regexp"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// headerName matches an HTTP token (RFC 9110).
var headerName = regexp.MustCompile("^[\\w!#$%&'*+.^`|~-]+$")

// checkOTLP rejects a malformed endpoint or header list without quoting it. The exporter
// would print the value, including its credentials, and then ignore it.
func checkOTLP(getenv func(string) string) error {
	for _, prefix := range []string{"OTEL_EXPORTER_OTLP_", "OTEL_EXPORTER_OTLP_TRACES_"} {
		if _, err := url.Parse(strings.TrimSpace(getenv(prefix + "ENDPOINT"))); err != nil {
			return protocol.Errorf(protocol.CodeInvalidArgs, "invalid %sENDPOINT: use a URL such as http://localhost:4318 and percent-encode special characters", prefix)
		}
		if !isHeaderList(getenv(prefix + "HEADERS")) {
			return protocol.Errorf(protocol.CodeInvalidArgs, "invalid %sHEADERS: use comma-separated name=value pairs with percent-encoded values", prefix)
		}
	}
	return nil
}

func isHeaderList(list string) bool {
	for pair := range strings.SplitSeq(list, ",") {
		if strings.TrimSpace(pair) == "" {
			continue
		}
		name, value, found := strings.Cut(pair, "=")
		if _, err := url.PathUnescape(value); err != nil || !found || !headerName.MatchString(strings.TrimSpace(name)) {
			return false
		}
	}
	return true
}
