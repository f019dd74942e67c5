package cli

import (
	"fmt"
	"os"
)

type completionCmd struct {
	Shell string `arg:"" enum:"bash,zsh,fish" help:"Shell: bash, zsh or fish."`
}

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

func (c *completionCmd) Run(a *app) error {
	program, err := os.Executable()
	if err != nil {
		return fmt.Errorf("failed to find the path of this executable: %w", err)
	}
	_, err = fmt.Fprintf(a.stdout, completions[c.Shell], program)
	return err
}
