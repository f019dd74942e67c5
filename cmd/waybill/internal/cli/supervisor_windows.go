package cli

import (
	"context"
	"os/exec"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

var errNoShell = protocol.Errorf(protocol.CodeUnsupported,
	"running a command for each message needs sh and process groups, which Windows lacks: run waybill in WSL, or write the worker with an SDK")

// Validate rejects --exec while the command line is parsed, before any message consumes an attempt.
func (shellCommand) Validate() error { return errNoShell }

func supervisedShell(context.Context, string) (cmd *exec.Cmd, release func(), err error) {
	return nil, nil, errNoShell
}
