package cli

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/redact"
)

type meshResumeCmd struct {
	Wait time.Duration `default:"1m" help:"Time to wait until all services have resumed and are ready. 0 returns at once." placeholder:"DURATION"`
}

type meshResumeResult struct {
	wire.MeshResumeReply

	// NATS is the URL of the server that the command has reached, without credentials.
	NATS string `json:"nats"`
}

func (c *meshResumeCmd) Run(a *app) error {
	if c.Wait < 0 {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid --wait %v: must not be negative", c.Wait)
	}
	result, err := withAdmin(a, requestTimeout, func(ctx context.Context, nc *nats.Conn) (meshResumeResult, error) {
		address := redact.URL(nc.ConnectedUrl())
		reply, err := mesh.Call(ctx, nc, wire.OpMeshResume, wire.MeshResumeRequest{Actor: actorName()})
		return meshResumeResult{MeshResumeReply: reply, NATS: address}, err
	})
	if protocol.CodeOf(err) == protocol.CodeUnavailable {
		// The usual hint is to run `waybill up`, which could start the original mesh again.
		cause, _, _ := strings.Cut(protocol.AsError(err).Message, "\n  next: ")
		return protocol.Errorf(protocol.CodeUnavailable, "%s\n  next: if the restored mesh is not at %s, pass its address with --nats", cause, redact.URL(a.flags.NATS))
	}
	if err == nil && c.Wait > 0 {
		err = c.await(a)
	}
	if err != nil {
		return err
	}
	return a.show(result, func() {
		if result.Changed {
			a.printf("resumed the mesh at %s", result.NATS)
		} else {
			a.printf("the mesh at %s is not paused; to resume another mesh, pass its address with --nats", result.NATS)
		}
	})
}

// await returns once no instance is paused and all are ready.
func (c *meshResumeCmd) await(a *app) error {
	nc, err := a.connect()
	if err != nil {
		return err
	}
	defer nc.Close()
	for deadline := time.Now().Add(c.Wait); ; {
		reasons := notResumedReasons(a.ctx, nc)
		if len(reasons) == 0 {
			return nil
		}
		if time.Now().After(deadline) || !mesh.Sleep(a.ctx, readyPollInterval) {
			return protocol.Errorf(protocol.CodeUnavailable, "the pause has ended, but these services are still resuming:\n  %s", strings.Join(reasons, "\n  "))
		}
	}
}

func notResumedReasons(ctx context.Context, nc *nats.Conn) []string {
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	replies, missing, err := admin.Ready(ctx, nc)
	if err != nil {
		return []string{err.Error()}
	}
	reasons := append(admin.NotReadyReasons(replies), missing...)
	for _, r := range replies {
		if i := slices.Index(r.Warnings, wire.PausedWarning); i >= 0 {
			reasons = append(reasons, strings.Join(append([]string{r.Service + " " + r.Instance}, slices.Delete(r.Warnings, i, i+1)...), ": "))
		}
	}
	return reasons
}
