package wire

import (
	"math"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// ExtractOrdering removes HeaderGroup and HeaderPriority from headers, ignoring case, and returns
// their values. It returns INVALID_ARGS if either is repeated, the group is empty or longer than
// MaxGroup, or the priority is not from 0 to 255.
func ExtractOrdering(headers map[string][]string) (group string, priority uint8, err error) {
	var grouped, prioritized bool
	for name, values := range headers {
		switch {
		case strings.EqualFold(name, protocol.HeaderGroup):
			if grouped || len(values) != 1 {
				return "", 0, protocol.Errorf(protocol.CodeInvalidArgs, "%s is repeated: a message has one group", protocol.HeaderGroup)
			}
			grouped = true
			group, err = values[0], protocol.CheckGroup(values[0])
		case strings.EqualFold(name, protocol.HeaderPriority):
			if prioritized || len(values) != 1 {
				return "", 0, protocol.Errorf(protocol.CodeInvalidArgs, "%s is repeated: a message has one priority", protocol.HeaderPriority)
			}
			prioritized = true
			priority, err = parsePriority(values[0])
		default:
			continue
		}
		if err != nil {
			return "", 0, err
		}
		delete(headers, name)
	}
	return group, priority, nil
}

func parsePriority(s string) (uint8, error) {
	n, err := typed.ParseInt(s)
	if err != nil || n < 0 || n > math.MaxUint8 {
		return 0, protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %.64q: must be a whole number from 0 to 255", protocol.HeaderPriority, s)
	}
	return uint8(n), nil
}
