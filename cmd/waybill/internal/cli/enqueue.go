package cli

import (
	"cmp"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type enqueueCmd struct {
	Queue     string   `arg:"" help:"Name of the job queue, such as default or /jobs/default."`
	Function  string   `arg:"" help:"Id under which a worker serves the function, such as text::upper."`
	Data      string   `arg:"" optional:"" default:"null" help:"Function input as JSON; - reads it from stdin. Default null."`
	Namespace string   `default:"default" help:"Namespace that qualifies the function id. In an application's queue, default selects that of the application." placeholder:"NAMESPACE"`
	Receipt   string   `help:"Caller-defined job identifier, delivered with the job." placeholder:"RECEIPT"`
	Header    []string `short:"H" sep:"none" help:"Add a header. May be repeated." placeholder:"NAME=VALUE"`
	DedupID   string   `name:"dedup-id" help:"Deduplication id. Another job with the same id within two minutes is ignored." placeholder:"ID"`

	deliveryFlags
	onEndFlags
}

func (c *enqueueCmd) Run(a *app) error {
	name, err := parseNamedQueue(c.Queue)
	if err != nil {
		return err
	}
	p := publishFlags{Payload: c.Data, Header: c.Header, DedupID: c.DedupID, deliveryFlags: c.deliveryFlags}
	opts := []client.PublishOption{client.JobReceipt(c.Receipt)}
	if job, err := c.endJob(); err != nil {
		return err
	} else if job != nil {
		opts = append(opts, client.OnEnd(client.Message{To: client.Job(job.Queue, cmp.Or(job.Namespace, c.Namespace), job.Function), Data: job.Args}))
	}
	receipt, err := p.publish(a, client.Job(name, c.Namespace, c.Function), opts...)
	if err != nil {
		return err
	}
	return a.show(receipt, func() { c.report(a, name, receipt) })
}

func (c *enqueueCmd) report(a *app, queue string, r *client.Receipt) {
	if c.reportDuplicate(a, "enqueued in", queue, r) {
		return
	}
	a.printf("%s enqueued in %s for %s (%s)", r.MessageID, queue, c.Function, r.Durability)
	a.hintf("handle: %s", r.Handle)
	c.reportDelay(a, "message delayed ls /jobs/"+queue)
	if r.Listeners == 0 {
		serve := "work --function " + c.Function
		if c.Namespace != protocol.DefaultNamespace {
			serve += " --namespace " + c.Namespace
		}
		a.hintf("no worker serves this queue yet; start one with %s", a.command(serve))
	}
}
