package protocol

import (
	"strconv"
	"strings"
)

// QueueType determines the order in which a queue delivers messages.
type QueueType string

// Queue types.
const (
	TypeConcurrent QueueType = "concurrent" // limited only by consumer concurrency
	TypeStandard   QueueType = "standard"   // synonym for TypeConcurrent
	// TypeFIFO delivers each group's messages in order, one at a time. A failed message keeps its
	// position. Messages without a group form one group.
	TypeFIFO QueueType = "fifo"
)

// OnDeadLetter determines what happens to the rest of a FIFO group when one of its messages is
// dead-lettered.
type OnDeadLetter string

// OnDeadLetter policies.
const (
	DeadLetterContinue OnDeadLetter = "continue" // deliver the next message
	DeadLetterBlock    OnDeadLetter = "block"    // pause until the dead letter is redriven and handled, or discarded
	DeadLetterDivert   OnDeadLetter = "divert"   // dead-letter the group's queued messages too
)

// MaxGroup is the maximum length of a message group name, in bytes.
const MaxGroup = 256

// ExtractOrdering removes HeaderGroup and HeaderPriority from headers, ignoring case, and returns
// their values. It returns INVALID_ARGS if either is repeated, the group is empty or longer than
// MaxGroup, or the priority is not from 0 to 255.
func ExtractOrdering(headers map[string][]string) (group string, priority uint8, err error) {
	var grouped, prioritized bool
	for name, values := range headers {
		switch {
		case strings.EqualFold(name, HeaderGroup):
			if grouped || len(values) != 1 {
				return "", 0, Errorf(CodeInvalidArgs, "%s is repeated: a message has one group", HeaderGroup)
			}
			grouped = true
			group, err = values[0], CheckGroup(values[0])
		case strings.EqualFold(name, HeaderPriority):
			if prioritized || len(values) != 1 {
				return "", 0, Errorf(CodeInvalidArgs, "%s is repeated: a message has one priority", HeaderPriority)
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

// CheckGroup returns INVALID_ARGS if group is empty or longer than MaxGroup.
func CheckGroup(group string) error {
	if group == "" || len(group) > MaxGroup {
		return Errorf(CodeInvalidArgs, "invalid message group of %d bytes: must be 1 to %d bytes", len(group), MaxGroup)
	}
	return nil
}

func parsePriority(s string) (uint8, error) {
	n, err := strconv.ParseUint(s, 10, 8)
	if err != nil {
		return 0, Errorf(CodeInvalidArgs, "invalid %s %.64q: must be a whole number from 0 to 255", HeaderPriority, s)
	}
	return uint8(n), nil
}
