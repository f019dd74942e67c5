package cli

import (
	"bytes"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// serve handles the calls and jobs of --function until Ctrl-C.
func (c *workCmd) serve(a *app) error {
	if c.AllExecutions || c.Count > 0 || !c.Options.isEmpty() {
		return protocol.Errorf(protocol.CodeInvalidArgs, "--function cannot be combined with --all-executions, --count or queue options: set the options of a named queue with `waybill queue define`")
	}
	var opts []client.HandleOption
	if c.Concurrency != nil {
		opts = append(opts, client.Concurrency(*c.Concurrency))
	}
	cl, err := c.connect(a)
	if err != nil {
		return err
	}
	if _, err := cl.Handle(a.ctx, c.Namespace, c.Function, c.functionHandler(a), opts...); err != nil {
		return errors.Join(err, cl.Close(a.ctx))
	}
	a.hintf("serving %s in namespace %s; press Ctrl-C to stop", c.Function, c.Namespace)
	return a.runWorker(a.ctx, cl)
}

func (c *workCmd) functionHandler(a *app) client.FunctionHandler {
	if c.Exec == "" {
		var mu sync.Mutex
		return func(_ context.Context, input []byte) ([]byte, error) {
			mu.Lock()
			defer mu.Unlock()
			_, err := a.stdout.Write(append(bytes.TrimSuffix(input, []byte("\n")), '\n'))
			return input, err
		}
	}
	child := &execHandler{command: string(c.Exec), natsURL: a.flags.NATS, stderr: a.stderr}
	return func(ctx context.Context, input []byte) ([]byte, error) {
		env := []string{"WAYBILL_FUNCTION=" + c.Function, "WAYBILL_NAMESPACE=" + c.Namespace}
		job := client.JobFromContext(ctx)
		if job != nil {
			env = append(append(env, "WAYBILL_RECEIPT="+job.Header(protocol.HeaderReceipt)), environment(job)...)
		}
		var output bytes.Buffer
		began := time.Now()
		err := child.run(ctx, input, env, &output)
		if job != nil { // only jobs are reported here; a direct call returns its outcome to the caller
			child.report(job, began, err)
		}
		return output.Bytes(), err
	}
}
