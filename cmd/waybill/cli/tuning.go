package cli

import (
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// tuning is what an observer has of its topic, and when.
type tuning struct {
	Filter            string             `help:"Which messages are wanted; the others are acknowledged unseen. A file, JSON, or - for stdin. Default all." placeholder:"F"`
	Type              *string            `enum:"concurrent,fifo" placeholder:"TYPE" help:"fifo: one after the other, whatever groups publishers name. concurrent: no order. Default: keep the queue's current type."`
	GroupField        string             `help:"Handle in order, one at a time, what has the same value in this field of its payload, a JSON object." placeholder:"FIELD"`
	BackoffType       *string            `enum:"exponential,linear,fixed" placeholder:"TYPE" help:"How the delay between tries grows from --backoff-ms on: exponential, linear or fixed. Default: the queue's setting, initially exponential."`
	Delay             *time.Duration     `help:"Deliver each message this long after its publish, such as 5s." placeholder:"TIME"`
	VisibilityTimeout time.Duration      `help:"A delivery that is not answered for this long has failed, if that is shorter than --timeout-ms." placeholder:"TIME"`
	Retention         protocol.Retention `help:"Keep receiving the topic for this long while offline, such as 24h, or forever. Default: the queue's setting, initially 30s on builtin (subscriber_retention_ms) and forever on other durable brokers." placeholder:"TIME"`
}

func (c *tuning) options(a *app) ([]client.WorkOption, error) {
	if err := c.Retention.Validate(); err != nil {
		return nil, err
	}
	var opts []client.WorkOption
	if d, limited := c.Retention.Duration(); limited {
		opts = append(opts, client.Retention(d))
	} else if c.Retention == protocol.RetentionForever {
		opts = append(opts, client.RetainForever())
	}
	if c.Delay != nil {
		opts = append(opts, client.FirstDelay(*c.Delay))
	}
	if c.Filter != "" {
		f, err := jsonArg(a, "--filter", c.Filter, protocol.CodeInvalidFilter)
		if err != nil {
			return nil, err
		}
		opts = append(opts, client.Filter(string(f)))
	}
	switch {
	case c.Type == nil:
	case *c.Type == string(protocol.TypeFIFO):
		opts = append(opts, client.Serial())
	default:
		opts = append(opts, client.Concurrent())
	}
	if c.GroupField != "" {
		opts = append(opts, client.GroupField(c.GroupField))
	}
	if c.BackoffType != nil {
		opts = append(opts, client.BackoffGrows(protocol.BackoffType(*c.BackoffType)))
	}
	if c.VisibilityTimeout != 0 {
		opts = append(opts, client.Visibility(c.VisibilityTimeout))
	}
	return opts, nil
}
