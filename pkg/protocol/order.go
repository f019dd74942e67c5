package protocol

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

// CheckGroup returns INVALID_ARGS if group is empty or longer than MaxGroup.
func CheckGroup(group string) error {
	if group == "" || len(group) > MaxGroup {
		return Errorf(CodeInvalidArgs, "invalid message group of %d bytes: must be 1 to %d bytes", len(group), MaxGroup)
	}
	return nil
}
