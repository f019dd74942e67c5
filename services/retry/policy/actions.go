package policy

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// ActionSet is the set of retry actions, such as retry or dead-letter, that the caller requesting a
// decision can execute.
type ActionSet struct{ supported []wire.RetryAction }

// ParseActions returns the set of actions listed in a request. It returns INVALID_ARGS unless the
// list includes "return", the fallback for every other action. Unknown actions are ignored.
func ParseActions(actions []wire.RetryAction) (ActionSet, error) {
	if !slices.Contains(actions, wire.ActionReturn) {
		return ActionSet{}, protocol.Errorf(protocol.CodeInvalidArgs,
			"supported actions %q must include %q: the caller must be able to requeue a message", actions, wire.ActionReturn)
	}
	return ActionSet{supported: actions}, nil
}

// closest returns v if it is supported, or else the closest action that does not lose the message.
// A retry or dead-letter action becomes "hold" (keep the message in its queue until it is due) if
// that is supported. Every other case becomes "return" (requeue the message), even for an
// acknowledged delivery that the caller cannot settle.
func (s ActionSet) closest(v wire.RetryAction) wire.RetryAction {
	if slices.Contains(s.supported, v) {
		return v
	}
	waits := v == wire.ActionRetryAt || v == wire.ActionDeadLetter
	if waits && slices.Contains(s.supported, wire.ActionHold) {
		return wire.ActionHold
	}
	return wire.ActionReturn
}
