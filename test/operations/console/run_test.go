//go:build integration

package console_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestRunPage_RedrivesSkipsAndReruns(t *testing.T) {
	m := startMesh(t)
	c := harness.Connect(t, m.NATS(), client.Name("indexer"))
	countResults := func(_ context.Context, d *client.Delivery) error {
		d.SetResult(fmt.Appendf(nil, `{"results":%d,"index_id":9007199254740993}`, d.ResultCount()))
		return nil
	}
	for route, handler := range map[string]client.Handler{
		"parse": func(_ context.Context, d *client.Delivery) error {
			return d.After("summarize", nil, func(j *client.Join) error {
				return errors.Join(j.Emit("embed", []byte("title")), j.Emit("embed", d.Data, client.Header("x-fault", d.Header("x-fault"))))
			})
		},
		"embed": func(_ context.Context, d *client.Delivery) error {
			if fault := d.Header("x-fault"); fault != "" && d.Generation == 0 {
				return client.Reject(errors.New(fault))
			}
			d.SetResult([]byte("1"))
			return nil
		},
		"summarize": countResults,
		"report":    countResults,
	} {
		_, err := c.Work(t.Context(), "handbook", route, handler)
		must(t, err)
	}
	for _, route := range []string{"summarize", "report"} {
		_, err := c.Work(t.Context(), "closed", route, countResults)
		must(t, err)
	}
	_, err := c.Work(t.Context(), "unsampled", "reject", func(context.Context, *client.Delivery) error { return client.Reject(errors.New("corrupt")) })
	must(t, err)
	browse(t, "run.mjs", m.HTTP())
}

func TestRunPage_SendsAwaitedSignal(t *testing.T) {
	m := startMesh(t)
	c := harness.Connect(t, m.NATS(), client.Name("importer"))
	_, err := c.Work(t.Context(), "import", "review", func(_ context.Context, d *client.Delivery) error {
		return d.EmitOn(client.Signal{Name: "approval", Timeout: 24 * time.Hour}, "publish", nil)
	}, client.MaxFailed(10))
	must(t, err)
	_, err = c.Work(t.Context(), "import", "publish", func(ctx context.Context, d *client.Delivery) error {
		for result, err := range d.Results(ctx) {
			if err != nil {
				return err
			}
			d.SetResult(result.Data)
		}
		return nil
	})
	must(t, err)
	browse(t, "signal.mjs", m.HTTP())
}

func TestRunPage_ShowsLabelsStateAndProgress(t *testing.T) {
	m := startMesh(t)
	c := harness.Connect(t, m.NATS(), client.Name("support"))
	for route, handler := range map[string]client.Handler{
		"greet": func(_ context.Context, d *client.Delivery) error {
			return errors.Join(d.SetState(map[string]any{"turns": 1, "account": 9007199254740993}),
				d.Emit("think", nil), d.Emit("refuse", nil), d.EmitOn(client.Signal{Name: "message"}, "greet", nil))
		},
		"think": func(ctx context.Context, d *client.Delivery) error {
			err := d.SetProgress(map[string]int{"tokens": 42})
			<-ctx.Done()
			return err
		},
		"refuse": func(context.Context, *client.Delivery) error { return client.Reject(errors.New("no such tool")) },
	} {
		for _, run := range []string{"chat-1", "chat-2"} {
			_, err := c.Work(t.Context(), run, route, handler, client.Timeout(time.Hour))
			must(t, err)
		}
	}
	browse(t, "labels.mjs", m.HTTP())
	for _, run := range []string{"chat-1", "chat-2"} {
		_, err := c.CancelExecution(t.Context(), run)
		must(t, err)
	}
}
