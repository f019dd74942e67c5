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
