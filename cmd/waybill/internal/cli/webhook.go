package cli

import (
	"cmp"
	"crypto/rand"
	"encoding/base64"
	"strconv"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

type webhookCmd struct {
	Add    webhookAddCmd    `cmd:"" help:"Deliver a queue or topic to a URL by HTTP POST."`
	Ls     webhookLsCmd     `cmd:"" help:"List webhooks."`
	Show   webhookShowCmd   `cmd:"" help:"Show one webhook, without its secret."`
	Rotate webhookRotateCmd `cmd:"" help:"Replace a webhook's signing secret."`
	Rm     webhookRmCmd     `cmd:"" help:"Remove a webhook, keeping the messages in its queue."`
}

type webhookAddCmd struct {
	Name        string `arg:"" help:"Name of the webhook: letters, digits, _ and -."`
	URL         string `arg:"" help:"Target URL, http or https."`
	Queue       string `help:"Send the messages of this queue to the URL." placeholder:"EXECUTION/ROUTE" xor:"source"`
	Topic       string `help:"Send a copy of each message of this topic to the URL." placeholder:"TOPIC" xor:"source"`
	ID          string `name:"id" help:"With --topic: id of the durable subscription (observer). Only one gateway instance at a time then calls the URL." placeholder:"ID"`
	Group       string `name:"consumer-group" help:"With --topic: consumer group to join. Default: a group for this webhook only." placeholder:"GROUP"`
	Concurrency int    `help:"Maximum number of concurrent HTTP requests to the URL from each instance of the gateway service. Default 10." placeholder:"N"`
	Secret      string `help:"Signing secret: whsec_ followed by 24 to 64 bytes in base64, or {file:NAME} or {env:NAME} for a secret that each gateway reads. Default: a random secret, shown once." placeholder:"SECRET"`
	Replace     bool   `help:"Replace an existing webhook of this name, keeping its secret."`

	Options optionFlags `embed:"" group:"options"`
}

func (c *webhookAddCmd) Run(a *app) error {
	options, err := c.Options.parse()
	if err != nil {
		return err
	}
	generated := ""
	if !c.Replace {
		generated = generateSecret(c.Secret)
	}
	q := wire.WebhookSetRequest{
		Name: c.Name, Secret: cmp.Or(c.Secret, generated), Replace: c.Replace,
		URL: c.URL, Topic: c.Topic, ObserverID: c.ID, Group: c.Group,
		Concurrency: c.Concurrency, QueueOptions: options,
	}
	if c.Queue != "" {
		if q.Execution, q.Route, err = parseExecutionQueue(c.Queue); err != nil {
			return err
		}
	}
	set, err := call(a, wire.OpWebhookSet, q)
	if err != nil {
		return err
	}
	return a.show(webhookWithSecret{set, generated}, func() {
		a.printf("webhook %s delivers %s to %s", set.Name, webhookSource(&set), printable(set.URL))
		a.printSecret(generated)
	})
}

// webhookWithSecret is the output of webhook add and webhook rotate.
type webhookWithSecret struct {
	wire.Webhook

	// Secret is set only if the command generated it. It cannot be retrieved later.
	Secret string `json:"secret,omitempty"`
}

// generateSecret returns a random signing secret, or "" if the user has given one.
func generateSecret(given string) string {
	if given != "" {
		return ""
	}
	var key [32]byte
	_, _ = rand.Read(key[:]) // never fails
	return "whsec_" + base64.StdEncoding.EncodeToString(key[:])
}

// printSecret prints a newly generated secret, if any.
func (a *app) printSecret(secret string) {
	if secret != "" {
		a.printf("secret: %s", secret)
		a.hintf("save this secret, it will not be shown again; use it to verify the webhook-signature header (Standard Webhooks)")
	}
}

// webhookSource returns the name of the queue that a webhook consumes.
func webhookSource(w *wire.Webhook) string {
	if w.Topic == "" {
		return scope.ScopedName(w.Execution, w.Route)
	}
	if w.ObserverID != "" {
		return w.Topic + "::observer:" + w.ObserverID
	}
	return w.Topic + "::@" + cmp.Or(w.Group, wire.WebhookPrefix+w.Name)
}

type webhookLsCmd struct{ watchFlags }

func (c *webhookLsCmd) Run(a *app) error { return c.watchFlags.run(a, c.list) }

func (c *webhookLsCmd) list(a *app) error {
	all, err := longRequest(a, admin.AllWebhooks, wire.WebhooksRequest{})
	if err != nil {
		return err
	}
	g := newGrid("NAME", "SOURCE", "URL", "CHANGED", "REVISION")
	for _, w := range all {
		g.row(w.Name, webhookSource(&w), abbreviate(w.URL, 80), ago(w.UpdatedAt), strconv.FormatUint(w.Revision, 10))
	}
	return a.showGrid(all, g, "no webhooks; create one with "+a.command("webhook add NAME URL --queue EXECUTION/ROUTE"))
}

type webhookNamed struct {
	Name string `arg:"" help:"Name of the webhook."`
}

type webhookShowCmd struct{ webhookNamed }

func (c *webhookShowCmd) Run(a *app) error {
	return callAndShow(a, wire.OpWebhookShow, wire.WebhookRequest{Name: c.Name}, printWebhook)
}

func printWebhook(a *app, w *wire.Webhook) {
	a.printField("name", w.Name)
	a.printField("source", webhookSource(w))
	a.printField("url", w.URL)
	if w.Concurrency > 0 {
		a.printField("concurrency", strconv.Itoa(w.Concurrency))
	}
	w.TimeoutMs = cmp.Or(w.TimeoutMs, wire.DefaultWebhookTimeoutMs)
	a.printOptions(w.QueueOptions)
	a.printField("secret", secretLocation(w))
	a.printField("created", ago(w.CreatedAt))
	a.printField("changed", ago(w.UpdatedAt))
	a.printField("revision", strconv.FormatUint(w.Revision, 10))
}

// secretLocation describes where a webhook's secret is stored.
func secretLocation(w *wire.Webhook) string {
	if w.SecretRef == "" {
		return "stored in the mesh"
	}
	return w.SecretRef + " on each gateway"
}

type webhookRotateCmd struct {
	webhookNamed

	Secret string `help:"New signing secret, or {file:NAME} or {env:NAME}. Default: a random secret, shown once." placeholder:"SECRET"`
}

func (c *webhookRotateCmd) Run(a *app) error {
	generated := generateSecret(c.Secret)
	w, err := call(a, wire.OpWebhookRotate, wire.WebhookRotateRequest{Name: c.Name, Secret: cmp.Or(c.Secret, generated)})
	if err != nil {
		return err
	}
	return a.show(webhookWithSecret{w, generated}, func() {
		a.printf("%s has a new secret; calls are also signed with the previous secret for %s", w.Name, formatDuration(wire.WebhookOverlap))
		a.printSecret(generated)
	})
}

type webhookRmCmd struct{ webhookNamed }

func (c *webhookRmCmd) Run(a *app) error {
	_, err := call(a, wire.OpWebhookRemove, wire.WebhookRequest{Name: c.Name})
	if err != nil {
		return err
	}
	return a.show(protocol.Empty{}, func() { a.printf("removed %s", c.Name) })
}
