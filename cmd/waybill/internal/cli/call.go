package cli

import (
	"context"
	"time"
)

type callCmd struct {
	Function  string        `arg:"" help:"Id under which a worker serves the function, such as text::upper."`
	Input     string        `arg:"" optional:"" help:"Function input; - reads it from stdin. Default empty."`
	Namespace string        `default:"default" help:"Namespace that qualifies the function id."`
	Timeout   time.Duration `default:"30s" help:"Timeout of the call, which has one attempt. Default 30s."`
}

func (c *callCmd) Run(a *app) error {
	input, err := payload(a, c.Input)
	if err != nil {
		return err
	}
	cl, err := a.client()
	if err != nil {
		return err
	}
	defer cl.Close(context.WithoutCancel(a.ctx)) //nolint:errcheck // no request is pending
	ctx, cancel := context.WithTimeout(a.ctx, c.Timeout)
	defer cancel()
	output, err := cl.Call(ctx, c.Namespace, c.Function, input)
	if err != nil {
		return err
	}
	result := callResult{Namespace: c.Namespace, Function: c.Function}
	result.Output, result.Base64 = textOrBytes(output)
	return a.show(result, func() {
		_, _ = a.stdout.Write(output)
		if isTerminal(a.stdout) {
			a.printf("")
		}
	})
}

// callResult is the JSON form of a function's output. Output that is not valid UTF-8 is encoded in
// base64.
type callResult struct {
	Namespace string  `json:"namespace"`
	Function  string  `json:"function"`
	Output    *string `json:"output,omitempty"`
	Base64    []byte  `json:"output_base64,omitempty"`
}
