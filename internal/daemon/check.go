package daemon

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// checkIdleTimeout is how long checkReady waits for its instance after another instance has replied.
const checkIdleTimeout = 2 * time.Second

// checkReady checks whether the running instance named f.Name is ready, or any instance of the
// service if no name is set. If not, it returns UNAVAILABLE with the reasons.
func checkReady(ctx context.Context, service string, f *Flags) error {
	if err := f.validate(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, f.Wait)
	defer cancel()
	o := f.ConnectOptions()
	o.Name = "waybill-" + service + "-check"
	nc, err := mesh.Connect(ctx, o)
	if err != nil {
		return err
	}
	defer nc.Close()
	isChecked := func(a wire.Ready) bool { return a.Service == service && (f.Name == "" || a.Instance == f.Name) }
	replies, _, err := mesh.Gather(ctx, nc, wire.OpReady.Subject, protocol.Empty{},
		anyInstance(checkIdleTimeout, func(r wire.Ready) bool { return isChecked(r) && (r.Ready || f.Name != "") }))
	detail := ""
	for _, a := range replies {
		if !isChecked(a) {
			continue
		}
		if a.Ready {
			return nil
		}
		detail = fmt.Sprintf("; %s is waiting for: %s", a.Instance, strings.Join(a.NotReady, ", "))
	}
	if detail == "" && protocol.CodeOf(err) == protocol.CodeTimeout { // NATS discards the request if the login may not use the plain subject
		return protocol.Errorf(protocol.CodeTimeout, "no instance replied to the readiness request within %v: on a secured mesh, run --check with a login of the role service, such as service.nk", f.Wait)
	}
	if detail == "" && err != nil {
		return err
	}
	return protocol.Errorf(protocol.CodeUnavailable, "no %s is ready%s", strings.TrimSpace(service+" "+f.Name), detail)
}

// anyInstance expects one reply that matches.
func anyInstance(timeout time.Duration, matches func(wire.Ready) bool) mesh.Members[wire.Ready] {
	return mesh.Members[wire.Ready]{Timeout: timeout, Missing: func(replies []wire.Ready) mesh.Missing {
		if slices.ContainsFunc(replies, matches) {
			return nil
		}
		return mesh.Missing{"the instance did not respond"}
	}}
}
