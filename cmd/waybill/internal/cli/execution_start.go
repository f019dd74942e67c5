package cli

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/ops/emit"
	"github.com/waybill-mq/waybill/internal/ops/runs"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// startFlags are the flags that execution start and execution rerun share.
type startFlags struct {
	ID     string `help:"Id of the new execution. Repeating the command with the same id starts nothing more. Default: the route's application or the original's id, and a UUID." placeholder:"ID"`
	Result bool   `help:"Wait for the execution and print its result instead of its id, as execution result does."`
	waitFlags
}

func (f *startFlags) start(a *app, q clientwire.ExecutionStartRequest) error {
	if f.MaxWait != 0 && !f.Result {
		return protocol.Errorf(protocol.CodeInvalidArgs, "--max-wait has no effect without --result, and nothing was started: add --result")
	}
	s, err := requestExecution(a, runs.Start, cmp.Or(f.ID, runs.NewID(&q)), q)
	if f.ID == "" && protocol.CodeOf(err) == protocol.CodeForbidden {
		a.hintf("the id was generated; if your user is restricted to certain executions, choose one with --id")
	}
	if err != nil {
		return err
	}
	if f.Result {
		a.hintf("started %s", s.Execution)
		return f.printResult(a, s.Execution)
	}
	return a.show(s, func() {
		a.printf("%s", s.Execution)
		a.hintf("wait for its result with %s", a.command("execution result "+s.Execution))
	})
}

type executionStartCmd struct {
	Route    string   `arg:"" optional:"" help:"Route of the first stage."`
	Payloads []string `arg:"" optional:"" name:"payload" sep:"none" help:"Payload of each input message; - reads one from stdin."`

	Input   string   `help:"Read the input from a file with lines such as {\"route\":\"parse\",\"data\":{\"n\":1}}; - reads stdin. A line can have text or data_base64 instead of data, and headers." placeholder:"FILE"`
	NoInput bool     `help:"Start the execution without input messages."`
	Label   []string `sep:"none" help:"Add a label, by which the execution and its dead letters can be found. May be repeated, up to 8 labels of 256 bytes in total." placeholder:"NAME=VALUE"`
	runFlags
	startFlags
}

func (c *executionStartCmd) Run(a *app) error {
	q, err := c.request(a.ctx)
	if err != nil {
		return err
	}
	if q.Labels, err = protocol.LabelsOf(c.Label); err != nil {
		return err
	}
	input, err := c.input(a)
	if err != nil {
		return err
	}
	for i := range input {
		m, err := input[i].Encode(a.ctx)
		if err != nil {
			return err
		}
		q.Input = append(q.Input, m)
	}
	return c.start(a, q)
}

// input returns no messages only with --no-input, so that an empty file or variable cannot make an execution succeed.
func (c *executionStartCmd) input(a *app) (messages []emit.Message, err error) {
	switch {
	case c.Route != "" && c.Input != "", c.NoInput && c.Route+c.Input != "":
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "the input has several sources, and nothing was started: use only one of ROUTE PAYLOAD, --input and --no-input")
	case c.NoInput:
		return []emit.Message{}, nil
	case c.Input != "":
		messages, err = readMessages(a, c.Input)
	default:
		messages, err = c.argumentMessages(a)
	}
	if err == nil && len(messages) == 0 {
		err = protocol.Errorf(protocol.CodeInvalidArgs, "the input is empty, and nothing was started: specify ROUTE PAYLOAD, a file with messages as --input, or --no-input")
	}
	return messages, err
}

func (c *executionStartCmd) argumentMessages(a *app) ([]emit.Message, error) {
	messages := make([]emit.Message, len(c.Payloads))
	for i, arg := range c.Payloads {
		if arg == "-" && slices.Contains(c.Payloads[:i], arg) {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "only one payload can come from stdin, and nothing was started: use --input - for several")
		}
		data, err := payload(a, arg)
		if err != nil {
			return nil, err
		}
		messages[i] = emit.Message{Route: c.Route, DataBase64: data}
	}
	return messages, nil
}

// readMessages reads one message per line from a file, or from stdin if name is "-".
func readMessages(a *app, name string) (messages []emit.Message, _ error) {
	contents, err := readInput(a, name)
	if err != nil {
		return nil, err
	}
	for i, line := range bytes.Split(contents, []byte("\n")) {
		if line = bytes.TrimSpace(typed.TrimBOM(line)); len(line) == 0 {
			continue
		}
		m, err := parseMessageLine(line)
		if err != nil {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "line %d of --input is invalid, and nothing was started: %v", i+1, err)
		}
		messages = append(messages, m)
	}
	return messages, nil
}

type executionRerunCmd struct {
	executionArg
	startFlags
}

func (c *executionRerunCmd) Run(a *app) error {
	if err := scope.CheckExecution(c.Execution); err != nil { // an empty RerunOf would start an empty execution
		return err
	}
	return c.start(a, clientwire.ExecutionStartRequest{RerunOf: c.Execution})
}

type executionInputCmd struct{ executionArg }

func (c *executionInputCmd) Run(a *app) error {
	s, err := requestExecution(a, admin.ExecutionStatus, c.Execution, clientwire.ExecutionStatusRequest{Input: true})
	if err != nil {
		return err
	}
	if !s.CanRerun {
		return protocol.Errorf(protocol.CodeNotFound, "execution %s has no stored input: it has expired, or a publish created the execution; use `waybill execution start` with a sufficient --retention", c.Execution)
	}
	report := runs.ReportOf(&s, runs.Readable)
	if a.flags.JSON {
		return a.printJSON(report)
	}
	lines := newJSONEncoder(a.stdout)
	for _, m := range report.Input {
		if err := lines.Encode(m); err != nil {
			return err
		}
	}
	if s.Final != nil {
		a.hintf("final stage: %s %s", s.Final.Route, payloadText(s.Final.Data))
	}
	return nil
}
