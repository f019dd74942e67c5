package wire

import (
	"strings"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// Canonicalize rewrites the expression, the time zone and the headers in the form that every release reads, such as
// "UTC" for "utc". It leaves invalid values for the registry to refuse.
func (s *ScheduleSpec) Canonicalize() {
	if s.Cron = strings.Join(strings.Fields(s.Cron), " "); strings.HasPrefix(s.Cron, "@") {
		s.Cron = typed.Word(s.Cron)
	}
	if zone, err := typed.ParseZone(s.TimeZone); err == nil {
		s.TimeZone = zone.String()
	}
	for name, value := range s.Headers {
		s.Headers[name] = clientwire.CanonicalHeader(name, value)
	}
}
