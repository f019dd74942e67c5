package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
	"github.com/waybill-mq/waybill/services/router"
)

type configCmd struct {
	Data string `help:"Operate on the configuration stored in this data directory while Waybill is stopped. Default: connect to the running services." placeholder:"DIR" type:"path"`

	Check    configCheckCmd    `cmd:"" help:"Validate a configuration file."`
	Show     configShowCmd     `cmd:"" help:"Print the stored configuration as YAML."`
	Diff     configDiffCmd     `cmd:"" help:"Show the changes that applying a file would make."`
	Apply    configApplyCmd    `cmd:"" help:"Apply a configuration file."`
	History  configHistoryCmd  `cmd:"" help:"List recent configuration revisions."`
	Rollback configRollbackCmd `cmd:"" help:"Restore the configuration of an earlier revision."`
	Schema   configSchemaCmd   `cmd:"" help:"Print the JSON schema of configuration files."`
}

// withStoppedMesh calls run against a temporary NATS server and registry (the service that stores
// the configuration), started on the data directory dir. If dir is empty, it just calls run.
func (a *app) withStoppedMesh(dir string, run func() error) error {
	if dir == "" {
		return run()
	}
	m, err := up.StartConfiguration(a.ctx, up.Options{Data: dir, Version: a.version, Logger: a.log(slog.LevelWarn)})
	if err != nil {
		return startupError(a, "up", err)
	}
	a.offline = new(m.InProcess())
	return errors.Join(run(), m.Stop(context.Background()))
}

type configFile struct {
	File string `arg:"" help:"YAML configuration file; - reads it from stdin."`
}

func (c configFile) text(a *app) (name string, text []byte, err error) {
	if c.File == "-" {
		text, err = io.ReadAll(a.stdin)
		return "stdin", text, err
	}
	text, err = os.ReadFile(c.File)
	if err != nil {
		err = protocol.Errorf(protocol.CodeInvalidArgs, "failed to read the configuration: %v", err)
	}
	return c.File, text, err
}

// readChange reads a file of configuration changes. Unless replace is set, the file may be partial:
// if it is not a valid configuration on its own, it is validated as merged into the stored one.
func (c configFile) readChange(a *app, replace bool) (*config.File, error) {
	name, text, err := c.text(a)
	if err != nil {
		return nil, err
	}
	keys := up.Keys(new(up.Options))
	file, parseErr := config.Parse(name, text, keys)
	if parseErr == nil {
		return file, nil
	}
	if replace {
		return config.ParseChange(name, text, keys, config.Document{}) // unlike Parse, accepts masked URLs
	}
	if file, err = config.ParsePartial(name, text, keys); err != nil {
		return file, err
	}
	stored, err := call(a, wire.OpConfig, wire.ConfigRequest{})
	if err != nil {
		return nil, err
	}
	into, err := config.ParseDocument(stored.Set)
	if err != nil {
		return nil, err
	}
	return config.ParseChange(name, text, keys, into)
}

type configCheckCmd struct {
	configFile

	Partial bool `help:"Treat the file as a partial configuration and validate only its format."`
}

// read parses and validates the file, including the keys that configure only the waybill up
// process, such as listen.
func (c *configCheckCmd) read(a *app) (*config.File, error) {
	name, text, err := c.text(a)
	if err != nil {
		return nil, err
	}
	var o up.Options
	file, err := config.ParsePartial(name, text, up.Keys(&o))
	if err != nil {
		return nil, err
	}
	if !c.Partial {
		if file, err = config.Parse(name, text, up.Keys(&o)); err != nil {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "%s\n  next: for a partial configuration, validate only the format with --partial, or the merged result with %s",
				protocol.AsError(err).Message, a.command("config diff "+c.File))
		}
	}
	if o.IsClustered() {
		if err := file.Document.CheckClusterStorage(); err != nil {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "%s: %s", name, protocol.AsError(err).Message)
		}
	}
	return file, c.checkMaxPayload(name, o.MaxPayload, file)
}

// checkMaxPayload refuses a limit that waybill up would lower on every broker of the file. If only the builtin broker
// would lower it, checkMaxPayload adds a warning to file.
func (c *configCheckCmd) checkMaxPayload(name string, limit int, file *config.File) error {
	remote, builtin := router.LargestPayloads(natsserver.DefaultMaxPayload)
	const refusal = "%s, key max_payload: %d would be lowered to %d, the limit of %s: set at most that value, and %s"
	switch {
	case limit > builtin && !c.Partial && !file.Document.HasRemoteBroker():
		return protocol.Errorf(protocol.CodeInvalidArgs, refusal, name, limit, builtin, "the builtin broker", "publish larger data by reference or configure a remote broker")
	case limit > remote:
		return protocol.Errorf(protocol.CodeInvalidArgs, refusal, name, limit, remote, "remote brokers", "publish larger data by reference")
	case limit > builtin:
		file.Warnings = append(file.Warnings, fmt.Sprintf("%s, key max_payload: queues on the builtin broker accept only %d bytes", name, builtin))
	}
	return nil
}

// configChecked is the JSON output of config check.
type configChecked struct {
	Set      json.RawMessage `json:"set"`
	Warnings []string        `json:"warnings"`
}

func (c *configCheckCmd) Run(a *app) error {
	file, err := c.read(a)
	if err != nil {
		return err
	}
	return a.show(configChecked{Set: config.Redacted(file.Document.JSON()), Warnings: append([]string{}, file.Warnings...)}, func() {
		for _, text := range file.Warnings {
			a.printf("%s", text)
		}
		a.printf("%s is valid", c.File)
	})
}

type configShowCmd struct {
	Revision uint64 `help:"Show this revision instead of the current one (see config history)." placeholder:"N"`
	Set      bool   `help:"Show only explicitly set keys, without defaults."`
}

func (c *configShowCmd) Run(a *app) error {
	stored, err := call(a, wire.OpConfig, wire.ConfigRequest{Revision: c.Revision})
	if err != nil {
		return err
	}
	config.RedactStored(&stored) // without authentication, the registry cannot tell the CLI from a router
	if a.flags.JSON {
		return a.show(stored, nil)
	}
	text, err := c.format(&stored)
	if err != nil {
		return err
	}
	if stored.Revision > 0 {
		a.printf("# revision %d, %s by %s", stored.Revision, stored.At.Local().Format(typed.TimeLayout), stored.Actor)
	} else {
		a.printf("# no stored configuration; showing the defaults")
	}
	a.printf("%s", strings.TrimSuffix(text, "\n"))
	return nil
}

// format returns the configuration as YAML. It omits the defaults of named queues, because applying them would override
// the options that applications have declared.
func (c *configShowCmd) format(stored *wire.StoredConfig) (string, error) {
	if c.Set {
		return yamlOf(stored.Set)
	}
	const queuesKey = "queue_configs"
	var all, set map[string]json.RawMessage
	data, err := json.Marshal(stored.Config)
	if err := cmp.Or(err, json.Unmarshal(data, &all), json.Unmarshal(stored.Set, &set)); err != nil {
		return "", err
	}
	if all[queuesKey] = set[queuesKey]; set[queuesKey] == nil {
		delete(all, queuesKey)
	}
	return yamlOf(all)
}

// yamlOf formats value as YAML, using its JSON field names.
func yamlOf(value any) (string, error) {
	data, err := json.Marshal(value)
	if err != nil {
		return "", err
	}
	tree, err := config.ParseDocument(data)
	if err != nil {
		return "", err
	}
	var text strings.Builder
	e := yaml.NewEncoder(&text)
	e.SetIndent(2)
	if err := e.Encode(map[string]any(tree)); err != nil {
		return "", err
	}
	return text.String(), e.Close()
}

type configDiffCmd struct {
	configFile

	Replace bool `help:"Show the changes that config apply --replace would make, which also resets the keys that the file omits."`
}

func (c *configDiffCmd) Run(a *app) error {
	file, err := c.readChange(a, c.Replace)
	if err != nil {
		return err
	}
	edited, err := editConfig(a, wire.ConfigEdit{Change: file.Document.JSON(), Replace: c.Replace, Check: true, Purge: true})
	if err != nil {
		return err
	}
	if err := a.show(edited, func() {
		printDifferences(a, edited.Differences)
		if len(edited.Differences) == 0 {
			a.printf("the configuration matches %s", c.File)
		}
	}); err != nil {
		return err
	}
	if len(edited.Differences) > 0 {
		return errNoMatch
	}
	return nil
}

type configApplyCmd struct {
	configFile

	Replace    bool    `help:"Reset the keys that the file omits to their defaults, and remove the job queues that it omits."`
	Purge      bool    `help:"Discard the jobs in the queues that this change removes."`
	IfRevision *uint64 `help:"Apply only if the configuration is still at this revision." placeholder:"REVISION"`

	confirmFlag
}

func (c *configApplyCmd) Run(a *app) error {
	file, err := c.readChange(a, c.Replace)
	if err != nil {
		return err
	}
	e := wire.ConfigEdit{Change: file.Document.JSON(), Replace: c.Replace, Purge: c.Purge, IfRevision: c.IfRevision, Actor: actorName()}
	edited, err := c.confirmAndEdit(a, "Apply the configuration", e)
	if err != nil {
		return err
	}
	if len(file.ProcessKeys) > 0 {
		a.hintf("process settings take effect only at startup: %s", strings.Join(file.ProcessKeys, ", "))
	}
	return printEdited(a, edited, "the configuration already matches "+c.File)
}

// confirmAndEdit applies e. If e may discard jobs, it first validates e with a dry run and asks the
// user to confirm action.
func (f *confirmFlag) confirmAndEdit(a *app, action string, e wire.ConfigEdit) (wire.ConfigEditReply, error) {
	if !e.Purge {
		return editConfig(a, e)
	}
	dryRun := e
	dryRun.Check = true
	err := f.confirm(a, deletion{
		action: action + " and discard the jobs of the queues that it removes",
		check:  func() error { _, err := editConfig(a, dryRun); return err },
	})
	if err != nil {
		return wire.ConfigEditReply{}, err
	}
	return editConfig(a, e)
}

func editConfig(a *app, e wire.ConfigEdit) (wire.ConfigEditReply, error) {
	return call(a, wire.OpConfigEdit, e)
}

func printEdited(a *app, edited wire.ConfigEditReply, unchanged string) error {
	return a.show(edited, func() {
		for _, text := range edited.Warnings {
			a.hintf("%s", text)
		}
		printDifferences(a, edited.Differences)
		if len(edited.Differences) == 0 {
			a.printf("%s", unchanged)
			return
		}
		if a.offline != nil {
			a.printf("saved as revision %d; it takes effect when the mesh starts", edited.Revision)
			return
		}
		a.printf("applied as revision %d on all services", edited.Revision)
	})
}

type configHistoryCmd struct {
	Limit int  `default:"20" help:"Maximum number of recent revisions to list. Default 20." placeholder:"N"`
	Diff  bool `help:"Show the changes of each revision."`
}

func (c *configHistoryCmd) Run(a *app) error {
	h, err := call(a, wire.OpConfigHistory, wire.ConfigHistoryRequest{Limit: c.Limit})
	if err != nil {
		return err
	}
	if c.Diff && len(h.Revisions) > 0 {
		return a.show(h, func() { printRevisions(a, h.Revisions) })
	}
	g := newGrid("REVISION", "WHEN", "BY", "CHANGED")
	for i := range h.Revisions {
		r := &h.Revisions[i]
		g.row(strconv.FormatUint(r.Revision, 10), r.At.Local().Format(typed.TimeLayout), r.Actor, changeSummary(r))
	}
	return a.showGrid(h, g, "no configuration revisions yet")
}

// printRevisions prints the changes of each revision.
func printRevisions(a *app, all []wire.ConfigRevision) {
	for i := range all {
		r := &all[i]
		back := ""
		if r.Restores > 0 {
			back = fmt.Sprintf(", rollback to %d", r.Restores)
		}
		if i > 0 {
			a.printf("")
		}
		a.printf("# revision %d, %s by %s%s", r.Revision, r.At.Local().Format(typed.TimeLayout), r.Actor, back)
		printDifferences(a, r.Differences)
	}
}

// changeSummary lists the keys that a revision changed on one line.
func changeSummary(r *wire.ConfigRevision) string {
	keys := make([]string, len(r.Differences))
	for i, d := range r.Differences {
		keys[i] = d.Key
	}
	text := abbreviateList(keys)
	if r.Restores > 0 {
		text = fmt.Sprintf("rollback to %d: %s", r.Restores, text)
	}
	return text
}

type configRollbackCmd struct {
	Revision uint64 `arg:"" help:"Revision to restore (see config history)."`
	Purge    bool   `help:"Discard the jobs of queues that the restored revision does not define."`

	confirmFlag
}

func (c *configRollbackCmd) Run(a *app) error {
	edited, err := c.confirmAndEdit(a, "Restore the revision", wire.ConfigEdit{Restore: c.Revision, Purge: c.Purge, Actor: actorName()})
	if protocol.CodeOf(err) == protocol.CodeNotFound {
		return protocol.Errorf(protocol.CodeNotFound, "%s\n  next: list revisions with %s", protocol.AsError(err).Message, a.command("config history"))
	}
	if err != nil {
		return err
	}
	return printEdited(a, edited, fmt.Sprintf("the configuration already matches revision %d", c.Revision))
}

type configSchemaCmd struct{}

func (*configSchemaCmd) Run(a *app) error {
	return a.printJSON(config.Schema(up.Keys(&up.Options{})))
}
