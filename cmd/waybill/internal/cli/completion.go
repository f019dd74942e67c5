package cli

import (
	"errors"
	"fmt"
	"os"

	"github.com/alecthomas/kong"
)

// completionFlag names a shell.
type completionFlag string

// completions holds the completion script for each shell. The scripts run this program with the
// partial command line in COMP_LINE.
var completions = map[string]string{
	"bash": "complete -o default -o bashdefault -C %[1]q waybill\n",
	"zsh": `autoload -U +X bashcompinit && bashcompinit
complete -o default -o bashdefault -C %[1]q waybill
`,
	"fish": `function __complete_waybill
    set -lx COMP_LINE (commandline -cp)
    test -z (commandline -ct)
    and set COMP_LINE "$COMP_LINE "
    %[1]q
end
complete -f -c waybill -a "(__complete_waybill)"
`,
}

// BeforeReset prints the script and exits. Kong calls it before it requires a command.
func (completionFlag) BeforeReset(ctx *kong.Context, path *kong.Path) error {
	script, ok := completions[fmt.Sprint(ctx.FlagValue(path.Flag))]
	if !ok {
		return errors.New("--completion must be bash, zsh or fish")
	}
	program, err := os.Executable()
	if err != nil {
		return fmt.Errorf("failed to find the path of this executable: %w", err)
	}
	if _, err = fmt.Fprintf(ctx.Stdout, script, program); err == nil {
		ctx.Exit(ExitOK)
	}
	return err
}
