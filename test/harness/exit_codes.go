package harness

// Exit codes of the CLI, as documented by `waybill help`.
const (
	ExitOK          = 0
	ExitUsage       = 2
	ExitRefused     = 3
	ExitUnreachable = 4
)
