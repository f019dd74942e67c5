package shardhost

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// AskShards asks the owner of a queue's lane, or with "" those of all lanes, about
// what brokers hold. For lanes without an owner there is one more answer, which has
// nothing but "away", if the mesh has brokers.
func AskShards[R any](ctx context.Context, conn *nats.Conn, in *Shards, queue, verb string, q any) ([]R, error) {
	if !in.Known() {
		return nil, nil
	}
	body, err := json.Marshal(q)
	if err != nil {
		return nil, err
	}
	shards := in.All()
	if queue != "" {
		shards = []string{in.Of(queue)}
	}
	answers := make([]*R, len(shards))
	group, asking := errgroup.WithContext(ctx)
	for i, shard := range shards {
		group.Go(func() (err error) {
			answers[i], err = askShard[R](asking, conn, protocol.SubjectLane+shard+"."+verb, body)
			return err
		})
	}
	err = group.Wait()
	var all []R
	for _, r := range answers {
		if r != nil {
			all = append(all, *r)
		}
	}
	if err != nil || len(all) == len(shards) {
		return all, err
	}
	instead, err := ownerless[R](ctx, conn)
	return append(all, instead...), err
}

// ownerless answers in the stead of lanes that have no owner: what brokers hold of their
// queues is not known, which is not nothing. The registry knows whether there are any;
// without it too, what the mesh holds itself can still be worked on.
func ownerless[R any](ctx context.Context, conn *nats.Conn) ([]R, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	stored, err := mesh.Request[protocol.StoredConfig](ctx, conn, protocol.SubjectConfig, protocol.ConfigRequest{})
	if err != nil && !mesh.IsNobody(err) {
		return nil, err
	}
	brokers := stored.Placement.Brokers
	if len(brokers) == 0 {
		return nil, nil
	}
	away := make([]string, len(brokers))
	for i := range brokers {
		away[i] = "the broker " + brokers[i].Name + " is asked through a router, and some queues have none now: start one, or try again when another has taken over"
	}
	said, err := json.Marshal(map[string][]string{"away": away})
	if err != nil {
		return nil, err
	}
	answer := make([]R, 1)
	return answer, json.Unmarshal(said, &answer[0])
}

// Unasked is UNAVAILABLE with what is said of brokers that cannot be asked; nil: there
// are none.
func Unasked(away []string) error {
	if len(away) == 0 {
		return nil
	}
	slices.Sort(away)
	return protocol.Errorf(protocol.CodeUnavailable, "not every broker can be asked: %s", strings.Join(slices.Compact(away), "; "))
}

func askShard[R any](ctx context.Context, nc *nats.Conn, subject string, body []byte) (*R, error) {
	m, err := nc.RequestWithContext(ctx, subject, body)
	if errors.Is(err, nats.ErrNoResponders) {
		return nil, nil //nolint:nilnil // it has no owner
	}
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeUnavailable, "who has the queue on the broker does not answer: %v", err)
	}
	if e := protocol.ParseErrorBody(m.Data); e != nil {
		return nil, e
	}
	r := new(R)
	return r, json.Unmarshal(m.Data, r)
}
