package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// These timeouts limit the wait for a required service or a shard that has not replied. A readiness probe commonly
// times out after one second.
const (
	statsTimeout = 2 * time.Second
	readyTimeout = 750 * time.Millisecond
)

// Stats returns the statistics of every service instance, sorted by service and instance. See gatherInstances.
func Stats(ctx context.Context, nc *nats.Conn) ([]wire.Stats, mesh.Missing, error) {
	return new(Poller).Stats(ctx, nc)
}

// Ready is like Stats for the readiness of the instances.
func Ready(ctx context.Context, nc *nats.Conn) ([]wire.Ready, mesh.Missing, error) {
	return new(Poller).Ready(ctx, nc)
}

// Poller speeds up repeated requests to all instances of one mesh; see mesh.Roster. The zero value is ready for concurrent use.
type Poller struct{ stats, ready mesh.Roster }

// Stats is like the function Stats.
func (p *Poller) Stats(ctx context.Context, nc *nats.Conn) ([]wire.Stats, mesh.Missing, error) {
	return gatherInstances(ctx, nc, wire.OpStats.Subject, statsTimeout, &p.stats, func(s wire.Stats) []string { return []string{s.Service, s.Instance} })
}

// Ready is like the function Ready.
func (p *Poller) Ready(ctx context.Context, nc *nats.Conn) ([]wire.Ready, mesh.Missing, error) {
	return gatherInstances(ctx, nc, wire.OpReady.Subject, readyTimeout, &p.ready, func(r wire.Ready) []string { return []string{r.Service, r.Instance} })
}

// gatherInstances waits for every required service and all of its shards, and reports those that are missing. identify
// returns the service and instance of a reply.
func gatherInstances[R wire.ShardReply](ctx context.Context, nc *nats.Conn, subject string, timeout time.Duration, roster *mesh.Roster, identify func(R) []string) ([]R, mesh.Missing, error) {
	members := mesh.Members[R]{Timeout: timeout, Linger: mesh.Linger, Missing: func(all []R) (missing mesh.Missing) {
		for _, service := range requiredServices {
			own := slices.DeleteFunc(slices.Clone(all), func(r R) bool { return identify(r)[0] != service })
			missing = append(missing, mesh.AllShards[R](service, timeout).Missing(own)...)
		}
		return missing
	}}
	members.Roster, members.Identify = roster, func(r R) string { return strings.Join(identify(r), " ") }
	all, missing, err := mesh.Gather(ctx, nc, subject, protocol.Empty{}, members)
	slices.SortFunc(all, func(a, b R) int { return slices.Compare(identify(a), identify(b)) })
	return all, missing, err
}

// The names of the services that own shards.
const (
	routerService = "router"
	retryService  = "retry"
	dlqService    = "dlq"
)

// requiredServices lists the services without which a mesh is not ready.
var requiredServices = []string{routerService, retryService, dlqService, "registry"}

// NotReadyReasons returns the reasons reported by instances that are not ready, followed by the
// required services that did not respond. The mesh is ready if the result is empty.
func NotReadyReasons(replies []wire.Ready) []string {
	var lines []string
	responded := map[string]bool{}
	for _, a := range replies {
		responded[a.Service] = true
		if !a.Ready && len(a.NotReady) == 0 {
			lines = append(lines, fmt.Sprintf("%s %s is not ready", a.Service, a.Instance))
		}
		for _, detail := range a.NotReady {
			lines = append(lines, fmt.Sprintf("%s %s: %s", a.Service, a.Instance, detail))
		}
	}
	for _, service := range requiredServices {
		if !responded[service] {
			lines = append(lines, service+": no instance responded; start one or check its log")
		}
	}
	return lines
}
