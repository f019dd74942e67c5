package cli

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"unicode/utf8"

	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

type filterTestCmd struct {
	Filter   string `required:"" help:"Message filter to evaluate: a file name, inline JSON, or - for stdin." placeholder:"F"`
	Document string `required:"" help:"JSON object to test, with the message payload under the key input: a file name, inline JSON, or - for stdin." placeholder:"D"`
	Explain  bool   `help:"Show the result of each clause of the filter."`
}

// errNoMatch makes a command exit with ExitFailure without printing an error.
var errNoMatch = errors.New("the filter does not match")

func (c *filterTestCmd) Run(a *app) error {
	if c.Filter == "-" && c.Document == "-" {
		return protocol.Errorf(protocol.CodeInvalidArgs, "only one of --filter and --document can be read from stdin")
	}
	raw, err := jsonArg(a, "--filter", c.Filter, protocol.CodeInvalidFilter)
	if err != nil {
		return err
	}
	f, err := filter.Compile(raw)
	if err != nil {
		return err
	}
	raw, err = jsonArg(a, "--document", c.Document, protocol.CodeInvalidArgs)
	if err != nil {
		return err
	}
	d := new(filter.Document).Roots(raw)
	if !d.IsJSON() {
		return protocol.Errorf(protocol.CodeInvalidArgs, "--document is not a JSON object; to test a payload {…}, pass {\"input\": {…}}")
	}
	return c.report(a, f, d)
}

func (c *filterTestCmd) report(a *app, f *filter.Filter, d *filter.Document) error {
	result := struct {
		Matches bool            `json:"matches"`
		Reasons []filter.Reason `json:"reasons,omitempty"`
	}{Matches: f.Match(d)}
	if c.Explain {
		result.Reasons = f.Explain(d)
	}
	err := a.show(result, func() {
		a.printf("%s", map[bool]string{true: "match", false: "no match"}[result.Matches])
		a.printReasons(result.Reasons, "  ")
		if c.Explain && f.MatchesAll() {
			a.printf("  the empty filter matches everything")
		}
	})
	if err == nil && !result.Matches {
		return errNoMatch
	}
	return err
}

// printReasons prints rs as a tree with one line per clause.
func (a *app) printReasons(rs []filter.Reason, indent string) {
	for _, r := range rs {
		line := map[bool]string{true: "yes ", false: "no  "}[r.Matches] + indent + r.Clause
		if r.Why != "" {
			line += ": " + r.Why
		}
		a.printf("%s", line)
		a.printReasons(r.Reasons, indent+"  ")
	}
}

// jsonArg returns the JSON in arg, which is inline JSON, a file name, or - for stdin, without a byte-order mark and
// surrounding space. If the file cannot be read or is not UTF-8, the error has the given code.
func jsonArg(a *app, name, arg string, code protocol.Code) ([]byte, error) {
	text, err := payload(a, arg)
	if err != nil {
		return nil, err
	}
	if inline := trimText(text); arg != "-" && !json.Valid(inline) && !bytes.HasPrefix(inline, []byte("{")) {
		if text, err = os.ReadFile(arg); err != nil {
			return nil, protocol.Errorf(code, "%s is neither JSON nor a readable file: %v", name, err)
		}
	}
	if !utf8.Valid(text) {
		return nil, protocol.Errorf(code, "%s is not valid UTF-8: save the file in that encoding", name)
	}
	return trimText(text), nil
}

func trimText(text []byte) []byte { return bytes.TrimSpace(typed.TrimBOM(text)) }
