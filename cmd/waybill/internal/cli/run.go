// Package cli implements the waybill command.
package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"reflect"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
	"github.com/willabides/kongplete"

	"github.com/waybill-mq/waybill/internal/cmdline"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/redact"
)

// Exit codes, as documented by `waybill help`.
const (
	ExitOK          = 0
	ExitFailure     = 1 // any other error; observer match: no match; config diff: differences found
	ExitUsage       = 2 // invalid command line or configuration (INVALID_ARGS, INVALID_NAME, INVALID_FILTER)
	ExitRefused     = 3 // the mesh rejected the request with another error code
	ExitUnreachable = 4 // the mesh or one of its services is unavailable (UNAVAILABLE)
	ExitTimeout     = 5 // the request timed out and may have taken effect (TIMEOUT)
	ExitNotFound    = 6 // the object does not exist (NOT_FOUND, FUNCTION_NOT_FOUND)
	ExitDiffers     = 7 // waybill demo: the demo pipeline's totals differ from the expected ones

	ExitInconclusive = 8 // waybill mesh reconcile: a difference is neither proven to be a loss nor ruled out
	ExitUnhealthy    = 9 // waybill cluster status: the cluster is degraded or unavailable

	ExitFailed    = 10 // waybill execution wait: the execution has failed, or is idle with dead letters; waybill message wait: the message is dead
	ExitCancelled = 11 // waybill execution wait and message wait: the execution or message was cancelled
)

type globals struct {
	NATS string `name:"nats" default:"nats://127.0.0.1:4222" env:"WAYBILL_NATS,NATS_URL" help:"URL of the NATS server that Waybill runs on. Default nats://127.0.0.1:4222." placeholder:"URL"`
	JSON bool   `name:"json" help:"Write output as JSON."`

	Login loginFlags `embed:"" group:"login"`
}

type commands struct {
	globals

	ShowVersion kong.VersionFlag `name:"version" help:"Print the version and exit."`
	Completion  completionFlag   `help:"Print the completion script for bash, zsh or fish, and exit." placeholder:"SHELL"`

	Up   upCmd   `cmd:"" group:"run" help:"Run NATS and all services in one process."`
	Init initCmd `cmd:"" group:"run" help:"Set up a mesh with authentication and TLS."`
	Node natsCmd `cmd:"" name:"nats" group:"run" help:"Run only NATS, for separately deployed services."`
	Demo demoCmd `cmd:"" group:"run" help:"Run a sample pipeline on a temporary Waybill deployment."`

	Pub     pubCmd     `cmd:"" group:"messages" help:"Publish a message to a queue or topic, or queue a job."`
	Work    workCmd    `cmd:"" group:"messages" help:"Consume a queue of an execution, or serve a function."`
	Observe observeCmd `cmd:"" group:"messages" help:"Consume a topic, by default from a durable queue."`
	Call    callCmd    `cmd:"" group:"messages" help:"Call a function that a worker serves and print its result."`
	Relay   relayCmd   `cmd:"" group:"messages" help:"Publish the rows of a PostgreSQL outbox table."`

	Queue     queueCmd     `cmd:"" group:"manage" help:"Inspect, configure, pause and purge queues."`
	Message   messageCmd   `cmd:"" group:"manage" help:"Follow, trace, cancel and release messages."`
	DLQ       dlqCmd       `cmd:"" name:"dlq" group:"manage" help:"Group, inspect, edit, redrive and export dead letters."`
	Task      taskCmd      `cmd:"" group:"manage" help:"Inspect, pause and cancel bulk redrives and discards."`
	Execution executionCmd `cmd:"" group:"manage" help:"Start, inspect and end executions (pipeline runs)."`
	Worker    workerCmd    `cmd:"" group:"manage" help:"Inspect connected workers and their subscriptions."`
	Observer  observerCmd  `cmd:"" group:"manage" help:"Inspect and remove observers (durable topic subscribers)."`
	Webhook   webhookCmd   `cmd:"" group:"manage" help:"Manage webhooks, which receive messages over HTTP."`
	Schedule  scheduleCmd  `cmd:"" group:"manage" help:"Manage cron schedules, which publish messages periodically."`

	Mesh    meshCmd    `cmd:"" group:"operate" help:"Monitor, test and upgrade the running services."`
	Broker  brokerCmd  `cmd:"" group:"operate" help:"Inspect, drain and retire brokers."`
	Users   userCmd    `cmd:"" name:"user" group:"operate" help:"Manage users, their roles and their credentials."`
	Config  configCmd  `cmd:"" group:"operate" help:"Inspect, change and roll back the configuration."`
	Backup  backupCmd  `cmd:"" group:"operate" help:"Write a consistent backup of a running mesh to a file."`
	Restore restoreCmd `cmd:"" group:"operate" help:"Verify a backup and restore it into an empty mesh."`
	Cluster clusterCmd `cmd:"" group:"operate" help:"Inspect the cluster and remove nodes."`
}

type messageCmd struct {
	Ls      messageLsCmd     `cmd:"" help:"List the running, ready, delayed or dead messages."`
	Status  messageStatusCmd `cmd:"" help:"Show a message's state, progress and result."`
	Wait    messageWaitCmd   `cmd:"" help:"Wait until a message has finished and print its result."`
	History historyCmd       `cmd:"" help:"Show a message's history and current state."`
	Cancel  cancelCmd        `cmd:"" help:"Delete a message and stop its running handler."`
	Delayed delayedCmd       `cmd:"" help:"Inspect, release and cancel delayed messages."`
}

type meshCmd struct {
	Stats     statsCmd      `cmd:"" help:"Show the running services and message statistics."`
	Ready     readyCmd      `cmd:"" help:"Check whether the mesh or one node is ready."`
	Diagnose  diagnoseCmd   `cmd:"" help:"Send test messages to check delivery."`
	Reconcile reconcileCmd  `cmd:"" help:"Detect loss by comparing counters with stored messages."`
	Audit     auditCmd      `cmd:"" help:"List administrative changes, newest first."`
	Blob      blobCmd       `cmd:"" help:"Clean up the blob store of large values."`
	Resume    meshResumeCmd `cmd:"" help:"End the pause of a mesh that was restored from a backup."`
	Upgrade   upgradeCmd    `cmd:"" help:"Show the running versions and finalize an upgrade."`
}

// newParser returns the command-line parser, which stores the parsed values in c.
func newParser(c *commands, version string, options ...kong.Option) (*kong.Kong, error) {
	for _, flags := range []*optionFlags{&c.Work.Options, &c.Observe.Options, &c.Queue.Define.Options, &c.Webhook.Add.Options} {
		flags.Values = reflect.New(optionFlagsType()).Interface()
	}
	return kong.New(c, append([]kong.Option{
		kong.Name("waybill"), kong.Description(description), kong.Vars{"version": "waybill " + version + ", wire " + protocol.Version},
		cmdline.TypedValues(), cmdline.Words[wire.Role](), cmdline.Words[protocol.ExecutionState](), cmdline.Words[completionFlag](),
		kong.ExplicitGroups(commandGroups), kong.PostBuild(addLongHelp), kong.Help(printHelp),
		kong.ConfigureHelp(kong.HelpOptions{Compact: true, NoExpandSubcommands: true, FlagsLast: true}),
	}, options...)...)
}

// Run executes the command line and returns the exit code. Canceling ctx starts a graceful
// shutdown.
func Run(ctx context.Context, args []string, version string, stdin io.Reader, stdout, stderr io.Writer) (code int) {
	stdout, stderr = filtered(stdout), filtered(stderr)
	args = rewriteHelpArgs(args)
	var c commands
	parser, err := newParser(&c, version, onlyNamedCommand(args), kong.Writers(stdout, stderr),
		kong.Exit(func(code int) { panic(exit(code)) }), // --help and --version exit through this hook
	)
	if err != nil {
		_, _ = fmt.Fprintln(stderr, "waybill:", err)
		return ExitFailure
	}
	defer catchExit(&code)
	kongplete.Complete(parser) // exits if the shell requested completions
	command, err := parser.Parse(args)
	if err != nil {
		_, _ = fmt.Fprintf(redact.Writer(stderr), "waybill: %s: %v\n  next: waybill help, or waybill help COMMAND\n", protocol.CodeInvalidArgs, err)
		return ExitUsage
	}
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	a := &app{ctx: ctx, abort: abort, stdin: stdin, stdout: stdout, stderr: stderr, version: version, flags: &c.globals}
	if err = cmp.Or(validateFlags(command), checkLoginFlags(command, cmp.Or(c.Config.Data, c.Restore.Data))); err == nil {
		err = a.traced(command.Command(), func() error { return a.withStoppedMesh(c.Config.Data, func() error { return command.Run(a) }) })
		err = cmp.Or(a.denial(), err)
	}
	if err != nil && !errors.Is(err, errNoMatch) && !errors.Is(err, errUnhealthy) && !errors.Is(err, errPartial) {
		_, _ = fmt.Fprintf(redact.Writer(stderr), "waybill: %s\n", printable(err.Error()))
		if next := a.nextStep(command.Selected().Path(), err); next != "" && !strings.Contains(err.Error(), "next: ") {
			_, _ = fmt.Fprintf(stderr, "  next: %s\n", next)
		}
	}
	return exitCode(err)
}

// rewriteHelpArgs turns "help COMMAND" into "COMMAND --help".
func rewriteHelpArgs(args []string) []string {
	if len(args) > 0 && args[0] == "help" {
		return append(slices.Clone(args[1:]), "--help")
	}
	return args
}

// nextStep returns a suggested command for err, or "" if there is none. path is the command that
// failed.
func (a *app) nextStep(path string, err error) string {
	there := func(rest, reason string) string { return a.command(rest) + " " + reason }
	switch protocol.CodeOf(err) {
	case protocol.CodeInvalidArgs, protocol.CodeInvalidName, protocol.CodeReservedHeader:
		if strings.HasPrefix(path, "config ") {
			return "list all keys and their valid values with waybill config schema"
		}
		return "waybill help " + path
	case protocol.CodeQuotaExceeded:
		return there("queue ls", "shows the queue sizes")
	case protocol.CodeFunctionNotFound:
		return there("mesh stats", "shows how many functions are served")
	case protocol.CodeTimeout:
		return there("mesh stats", "shows which services are running")
	default:
		return ""
	}
}

type exit int

func catchExit(code *int) {
	switch r := recover().(type) {
	case nil:
	case exit:
		*code = int(r)
	default:
		panic(r)
	}
}

// errDiffers makes demo exit with ExitDiffers.
var errDiffers = errors.New("the demo pipeline's totals differ from the expected ones")

func exitCode(err error) int {
	switch {
	case err == nil:
		return ExitOK
	case errors.Is(err, errDiffers):
		return ExitDiffers
	case errors.Is(err, admin.ErrInconclusive):
		return ExitInconclusive
	case errors.Is(err, errExecutionFailed), errors.Is(err, errMessageDead):
		return ExitFailed
	case errors.Is(err, errExecutionCancelled), errors.Is(err, errMessageCancelled):
		return ExitCancelled
	case errors.Is(err, errUnhealthy):
		return ExitUnhealthy
	case errors.Is(err, errPartial):
		return ExitUnreachable
	}
	switch protocol.CodeOf(err) {
	case "", protocol.CodeInternal:
		return ExitFailure
	case protocol.CodeInvalidArgs, protocol.CodeInvalidName, protocol.CodeInvalidFilter:
		return ExitUsage
	case protocol.CodeUnavailable:
		return ExitUnreachable
	case protocol.CodeTimeout:
		return ExitTimeout
	case protocol.CodeNotFound, protocol.CodeFunctionNotFound:
		return ExitNotFound
	default:
		return ExitRefused
	}
}

// Main runs the command with the process's arguments, streams and signals, and returns the exit
// code.
func Main(version string) int {
	ctx, stop := notify(context.Background())
	code := Run(ctx, os.Args[1:], version, os.Stdin, os.Stdout, os.Stderr)
	return cmp.Or(stop(), code)
}
