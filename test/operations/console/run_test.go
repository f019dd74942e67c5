//go:build integration

package console_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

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
	browse(t, "run.mjs", m.HTTP())
}
