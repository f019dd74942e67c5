package delivery

import (
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// isSupported reports whether the mesh's format level allows an outcome.
func (oc *Outcomes) isSupported(outcome protocol.Outcome) bool {
	switch outcome {
	case protocol.Snoozed:
		return oc.Gate.Require(format.Snooze) == nil
	case protocol.Incompatible:
		return oc.Gate.Require(format.Applications) == nil
	default:
		return true
	}
}
