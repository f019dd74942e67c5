package cli

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	readyTimeout      = 5 * time.Second // of one check, after connecting
	readyPollInterval = 250 * time.Millisecond
)

type readyCmd struct {
	Node     string        `xor:"scope" help:"Check only the services of the node that waybill up runs with this --name. Default: all instances." placeholder:"NAME"`
	NATSOnly bool          `xor:"scope" name:"nats-only" help:"Check only that NATS accepts the login and that JetStream, its storage, responds. Requires the role service."`
	Wait     time.Duration `help:"Repeat the check for up to this time, such as 2m, until it succeeds. Default: check once." placeholder:"DURATION"`
}

func (c *readyCmd) Run(a *app) error {
	deadline := time.Now().Add(c.Wait)
	for {
		err := c.check(a)
		if err == nil {
			return a.show(protocol.Empty{}, func() { a.printf("ready") })
		}
		// Only an invalid flag is final: a starting server may also refuse logins or lack JetStream.
		if protocol.CodeOf(err) == protocol.CodeInvalidArgs || time.Now().After(deadline) || !mesh.Sleep(a.ctx, readyPollInterval) {
			return err
		}
	}
}

// check returns an error with the reasons if the mesh is not ready. Otherwise it prints any warnings.
func (c *readyCmd) check(a *app) error {
	nc, err := a.connect()
	if err != nil {
		return err
	}
	defer nc.Close()
	ctx, cancel := context.WithTimeout(a.ctx, readyTimeout)
	defer cancel()
	if c.NATSOnly {
		_, err := mesh.Probe(ctx, nc)
		return err
	}
	replies, missing, err := admin.Ready(ctx, nc)
	if err != nil {
		return err
	}
	replies = slices.DeleteFunc(replies, func(r wire.Ready) bool { return c.Node != "" && r.Instance != c.Node })
	reasons := admin.NotReadyReasons(replies)
	if c.Node == "" {
		reasons = append(reasons, missing...)
	}
	// A mesh is ready without a gateway, but a node starts one as its last step.
	if c.Node != "" && !slices.ContainsFunc(replies, func(r wire.Ready) bool { return r.Service == "gateway" }) {
		reasons = append(reasons, "gateway: no instance responded")
	}
	if len(reasons) > 0 {
		return protocol.Errorf(protocol.CodeUnavailable, "not ready:\n  %s", strings.Join(reasons, "\n  "))
	}
	for _, r := range replies {
		for _, warning := range r.Warnings {
			a.hintf("warning: %s %s: %s", r.Service, r.Instance, warning)
		}
	}
	return nil
}
