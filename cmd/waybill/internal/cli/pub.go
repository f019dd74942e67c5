package cli

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

type pubCmd struct {
	Queue pubQueueCmd `cmd:"" help:"Publish a message to a queue of an execution (a pipeline run)."`
	Topic pubTopicCmd `cmd:"" help:"Publish a message to a topic."`
	Job   enqueueCmd  `cmd:"" help:"Queue a job, which a worker runs by calling a function."`
}

// publishFlags are the payload and options shared by the publishing commands.
type publishFlags struct {
	Payload string   `arg:"" optional:"" help:"Message payload; - reads it from stdin. Default empty."`
	Header  []string `short:"H" sep:"none" help:"Add a header. May be repeated." placeholder:"NAME=VALUE"`
	DedupID string   `name:"dedup-id" help:"Deduplication id. Another publish with the same id within two minutes is ignored." placeholder:"ID"`
	deliveryFlags
}

// deliveryFlags holds the flags that control when and whether a message or job is delivered.
type deliveryFlags struct {
	Group     string         `help:"Message group. A FIFO queue delivers each group's messages in order, one at a time." placeholder:"GROUP"`
	Priority  uint8          `help:"Priority from 0 to 255. A priority queue delivers higher values first." placeholder:"N"`
	Delay     time.Duration  `help:"Delay delivery by this duration, such as 5s or 2h." xor:"schedule" placeholder:"TIME"`
	At        time.Time      `help:"Deliver at this time, which needs a zone, such as 2026-03-04T05:06:07+01:00." xor:"schedule" placeholder:"TIME"`
	Label     []string       `sep:"none" help:"Add a label, by which dead letters and executions can be found. May be repeated, up to 8 labels of 256 bytes in total." placeholder:"NAME=VALUE"`
	UniqueKey string         `help:"Store nothing while a message with this key is ready or delayed, and wait for one that is running. Not for topics." placeholder:"KEY"`
	Replace   bool           `help:"Replace the pending message that has the same --unique-key. With --delay, this debounces publishes."`
	TTL       *time.Duration `name:"ttl" help:"Discard the message unless its first attempt starts within this time after it is due, such as 10m. Default: no expiry." xor:"expiry" placeholder:"TIME"`
	ExpiresAt time.Time      `help:"Discard the message unless its first attempt starts by this time, in the form of --at." xor:"expiry" placeholder:"TIME"`
}

// reportDelay prints the due time of a delayed message, and the command that lists it.
func (f *deliveryFlags) reportDelay(a *app, listing string) {
	now := time.Now()
	if due := cmp.Or(f.At, now.Add(f.Delay)); due.After(now) {
		a.hintf("delayed until %s; see %s", due.Format(time.RFC3339), a.command(listing))
	}
}

func (c *publishFlags) publish(a *app, to client.Destination, more ...client.PublishOption) (*client.Receipt, error) {
	data, err := payload(a, c.Payload)
	if err != nil {
		return nil, err
	}
	opts, err := c.options()
	if err != nil {
		return nil, err
	}
	cl, err := a.client(client.Name("cli/" + actorName()))
	if err != nil {
		return nil, err
	}
	defer cl.Close(context.WithoutCancel(a.ctx)) //nolint:errcheck // no request is pending
	receipt, err := cl.Publish(a.ctx, to, data, append(opts, more...)...)
	if err == nil {
		c.warnIfExpired(a, c.Header)
	}
	return receipt, err
}

func (c *publishFlags) options() ([]client.PublishOption, error) {
	opts := []client.PublishOption{
		client.Delay(c.Delay), client.DeliverAt(c.At), client.ExpiresAt(c.ExpiresAt),
		client.MessageGroup(c.Group), client.Priority(c.Priority), client.DedupID(c.DedupID),
	}
	if c.UniqueKey != "" {
		opts = append(opts, client.UniqueKey(c.UniqueKey))
	}
	if c.Replace {
		opts = append(opts, client.Replace())
	}
	if c.TTL != nil {
		if *c.TTL <= 0 {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid --ttl %v: must be positive", *c.TTL)
		}
		opts = append(opts, client.TTL(*c.TTL))
	}
	labels, err := protocol.LabelsOf(c.Label)
	if err != nil {
		return nil, err
	}
	opts = append(opts, client.Labels(labels))
	headers, err := parseHeaders(c.Header)
	for name, value := range headers {
		opts = append(opts, client.Header(name, value))
	}
	return opts, err
}

// parseHeaders parses the values of --header.
func parseHeaders(flags []string) (map[string]string, error) {
	headers := make(map[string]string, len(flags))
	for _, h := range flags {
		name, value, ok := strings.Cut(h, "=")
		if !ok {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid --header %q: must be NAME=VALUE", h)
		}
		if _, seen := headers[name]; seen {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "duplicate --header %s: a header can have only one value", name)
		}
		headers[name] = value
	}
	return headers, nil
}

type pubQueueCmd struct {
	queueArgs
	publishFlags

	OnceKey string `help:"Store nothing if this route of the execution has ever had a message with this key." placeholder:"KEY"`
}

func (c *pubQueueCmd) Run(a *app, parsed *kong.Context) error {
	execution, route, err := c.parse(&c.Payload)
	if err != nil {
		return err
	}
	var once []client.PublishOption
	if c.OnceKey != "" {
		once = append(once, client.OnceKey(c.OnceKey))
	}
	receipt, err := c.publish(a, client.Queue(execution, route), once...)
	if err != nil {
		return err
	}
	if c.Payload == "" && !slices.Contains(parsed.Args, "") { // an explicit empty payload is intentional
		a.hintf("warning: no payload was given, so the message for route %q of execution %q is empty; use EXECUTION/ROUTE PAYLOAD, or waybill pub job for a named queue", route, execution)
	}
	return a.show(receipt, func() { c.report(a, execution, route, receipt) })
}

// reportDuplicate prints the effects of the unique key and of deduplication, and reports whether either
// has prevented the publish. action is the phrase before the queue's name, such as "published to".
func (f *deliveryFlags) reportDuplicate(a *app, action, queue string, r *client.Receipt) bool {
	switch {
	case r.KeyHeld && f.UniqueKey != "":
		a.printf("%s is pending in %s with the unique key %q; nothing was stored", r.MessageID, queue, f.UniqueKey)
	case r.Duplicate:
		a.printf("%s was already %s %s; nothing was stored", r.MessageID, action, queue)
	}
	if r.Replaced != "" {
		a.hintf("replaces %s", r.Replaced)
	}
	return r.KeyHeld || r.Duplicate
}

func (c *pubQueueCmd) report(a *app, execution, route string, r *client.Receipt) {
	queue := scope.ScopedName(execution, route)
	if c.reportDuplicate(a, "published to", queue, r) {
		return
	}
	a.printf("%s published to %s (%s)", r.MessageID, queue, r.Durability)
	a.hintf("handle: %s", r.Handle)
	c.reportDelay(a, "message delayed ls "+execution+"/"+route)
	if r.Listeners == 0 {
		a.hintf("no worker consumes this queue yet; start one with %s", a.workerCommand("work "+execution+"/"+route))
	}
}

// payload returns arg, or the contents of stdin if arg is "-".
func payload(a *app, arg string) ([]byte, error) {
	if arg != "-" {
		return []byte(arg), nil
	}
	var b bytes.Buffer
	if _, err := io.Copy(&b, a.stdin); err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "failed to read stdin: %v", err)
	}
	return b.Bytes(), nil
}

// warnIfExpired prints a warning if --expires-at or one of the NAME=VALUE headers sets an expiry in the past.
func (f *deliveryFlags) warnIfExpired(a *app, headers []string) {
	values := map[string][]string{}
	for _, header := range headers {
		name, value, _ := strings.Cut(header, "=")
		values[name] = []string{value}
	}
	if !f.ExpiresAt.IsZero() {
		values[protocol.HeaderExpiresAt] = []string{f.ExpiresAt.Format(time.RFC3339Nano)}
	}
	now := time.Now()
	if at, err := wire.ExtractExpiry(values, now, time.Time{}); err == nil && !at.IsZero() && at.Before(now) {
		a.hintf("warning: the expiry %s has passed, so the message is discarded without a delivery; set a later time, or use --ttl", at.Format(time.RFC3339))
	}
}
