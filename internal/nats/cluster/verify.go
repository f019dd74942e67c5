package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const (
	// subjectDigest requests a digestReply for a wire.VerifyRequest from every Agent.
	subjectDigest = clientwire.Prefix + "cluster.node.digest"
	// subjectCompared announces a comparison to every Agent.
	subjectCompared = clientwire.Prefix + "cluster.node.compared"

	// digestTimeout limits the reading of one part of a stream.
	digestTimeout = 30 * time.Second
	// A follower applies a write up to a second after its leader. Replicas therefore differ only if they do so in
	// compareAttempts comparisons, which are compareInterval apart.
	compareAttempts = 4
	compareInterval = 500 * time.Millisecond
	// maxDifferences limits those comparisons if each finds another difference.
	maxDifferences = 20
)

// Digest holds the hashes of a range of a stream's messages. It can include messages that have been deleted.
type Digest struct {
	Hashes map[uint64]uint64 `json:"hashes"` // by sequence
	// Next is the sequence at which the next Digest starts, or 0 at the end of the stream.
	Next uint64 `json:"next"`
}

// digestReply is an Agent's reply on subjectDigest.
type digestReply struct {
	Digest
	Node  string `json:"node"`
	Error string `json:"error,omitempty"`
	// Replica is the state after the messages were read. It is zero if the node has no copy of the stream.
	Replica Replica `json:"replica"`
}

// comparison is the result of comparing the replicas of a stream. Its fault is nil if they are equal.
type comparison struct {
	Stream string          `json:"stream"`
	Nodes  []string        `json:"nodes,omitempty"` // those whose replicas differ
	Fault  *wire.NodeFault `json:"fault,omitempty"`
	// IsDecided is set if Nodes holds only the node whose replica is wrong.
	IsDecided bool `json:"is_decided,omitempty"`
}

func (a *Agent) handleDigest(m *nats.Msg) {
	ctx, cancel := context.WithTimeout(context.Background(), digestTimeout)
	defer cancel()
	var q wire.VerifyRequest
	reply, err := digestReply{Node: a.node.Name}, json.Unmarshal(m.Data, &q)
	if _, exists := a.server.Replicas()[q.Store]; exists && err == nil {
		reply.Digest, err = a.server.Digest(ctx, q.Store, q.From)
		reply.Replica = a.server.Replicas()[q.Store]
	}
	if err != nil {
		reply.Error = err.Error()
	}
	respond(m, reply)
}

// handleCompared makes the node replace a wrong replica, or report differing ones until a later verification finds
// them equal.
func (a *Agent) handleCompared(m *nats.Msg) {
	var c comparison
	switch {
	case json.Unmarshal(m.Data, &c) != nil || !slices.Contains(c.Nodes, a.node.Name):
		a.mismatches.Delete(c.Stream)
	case c.IsDecided:
		a.server.MarkDamaged(c.Fault)
	default:
		a.mismatches.Store(c.Stream, c.Fault)
	}
}

// Verify makes every node read the next part of its replica of a store from the disk, and compares the results. It
// returns UNSUPPORTED on an external cluster.
func (i *Inspector) Verify(ctx context.Context, q wire.VerifyRequest) (wire.VerifyReply, error) {
	record := i.layout(ctx)
	stores := record.Stores()
	names := make([]string, len(stores))
	for n := range stores {
		names[n] = stores[n].Name
	}
	at := slices.Index(names, cmp.Or(q.Store, names[0]))
	reports := gatherReports(ctx, i.nc, reportRequest{Replicas: true})
	switch {
	case record.Replicas == 0:
		return wire.VerifyReply{}, protocol.Errorf(protocol.CodeUnavailable, "failed to read the list of stores: check `waybill cluster status`")
	case at < 0:
		return wire.VerifyReply{}, protocol.Errorf(protocol.CodeInvalidArgs, "the mesh has no store %.64q: omit it to start a verification", q.Store)
	case len(reports) == 0, slices.ContainsFunc(reports, func(r report) bool { return r.Replicas == nil }):
		return wire.VerifyReply{}, protocol.Errorf(protocol.CodeUnsupported, "cannot verify the replicas: every NATS server must be run by this version of `waybill up` or `waybill nats`")
	}
	q.Store = names[at]
	reply, isDamaged := verifyPart(ctx, i.nc, q, len(reports), record.Replicas)
	if reply.Next == nil && at+1 < len(names) && !isDamaged { // a damaged node is about to restart
		reply.Next = &wire.VerifyRequest{Store: names[at+1]}
	}
	return reply, ctx.Err()
}

// verifyPart verifies one part of a store. nodes is the number of nodes that are expected to reply, and needed
// that of intact replicas. The reply's Next is nil at the end of the store, and after damage or a difference.
func verifyPart(ctx context.Context, nc *nats.Conn, q wire.VerifyRequest, nodes, needed int) (reply wire.VerifyReply, isDamaged bool) {
	var c comparison
	var intact []digestReply
	var failures []string
	for seen := map[wire.NodeFault]int{}; ; mesh.Sleep(ctx, compareInterval) {
		intact, failures = intactDigests(ctx, needed, func() []digestReply { return gatherDigests(ctx, nc, q, nodes) })
		if c = compare(q.Store, intact); c.Fault == nil || seen[*c.Fault] == compareAttempts-1 {
			break
		}
		seen[*c.Fault]++
		if len(seen) > maxDifferences {
			c.IsDecided = false
			break
		}
	}
	reply = progress(q, intact)
	if len(intact) < needed {
		reply.Problems = append(failures, fmt.Sprintf("only %d of %d replicas of some stores are complete and were verified", len(intact), needed)) //nolint:gocritic // failures keeps its length
	}
	if c.Fault != nil {
		reply.Problems, reply.Next = append(reply.Problems, c.Fault.Detail), nil
	}
	if body, err := json.Marshal(c); err == nil && ctx.Err() == nil && (c.Fault != nil || reply.Next == nil && reply.Problems == nil) {
		_ = nc.Publish(subjectCompared, body) // the reply has the same result
	}
	if isDamaged = c.IsDecided || len(failures) > 0 && len(intact) < needed; isDamaged {
		reply.Next = nil
	}
	return reply, isDamaged
}

// verifyStream returns the first problem of a whole stream; see verifyPart.
func (a *Agent) verifyStream(ctx context.Context, stream string, needed int) error {
	for q := (&wire.VerifyRequest{Store: stream}); q != nil; {
		reply, _ := verifyPart(ctx, a.nc, *q, a.server.Membership().Connected+1, needed)
		if len(reply.Problems) > 0 {
			return errors.New(reply.Problems[0])
		}
		q = reply.Next
	}
	return nil
}

// CompareOwn verifies each of this node's streams until all of its replicas are equal, or ctx ends. Replicas can
// diverge if several nodes lose unsynced Raft records at once.
func (a *Agent) CompareOwn(ctx context.Context) {
	pending := a.server.Replicas()
	for wait := time.Second; len(pending) > 0 && mesh.Sleep(ctx, wait); wait = min(2*wait, time.Minute) {
		maps.DeleteFunc(pending, func(stream string, r Replica) bool { return a.verifyStream(ctx, stream, r.Want) == nil })
	}
}

// gatherDigests returns the replies of the nodes to q, ordered by node.
func gatherDigests(ctx context.Context, nc *nats.Conn, q wire.VerifyRequest, nodes int) []digestReply {
	ctx, cancel := context.WithTimeout(ctx, digestTimeout)
	defer cancel()
	replies, _, _ := mesh.Gather(ctx, nc, subjectDigest, q, mesh.AtLeast[digestReply](nodes, digestTimeout)) // the caller counts the replies
	slices.SortFunc(replies, func(a, b digestReply) int { return cmp.Compare(a.Node, b.Node) })
	return replies
}

// intactDigests returns the digests of the complete and undamaged replicas, and the errors of the nodes. A replica has
// no leader for a moment whenever the balancer moves one, so it counts as incomplete only after compareAttempts calls
// of gather.
func intactDigests(ctx context.Context, needed int, gather func() []digestReply) (intact []digestReply, problems []string) {
	for attempt := 1; ; attempt++ {
		intact = nil
		isWaiting := false
		for _, r := range gather() {
			switch {
			case r.Error != "":
				problems = append(problems, fmt.Sprintf("node %s: %s", r.Node, r.Error))
			case r.Replica.IsComplete:
				intact = append(intact, r)
			case r.Replica.Want > 0: // otherwise the node has no replica
				isWaiting = true
			}
		}
		if !isWaiting || len(intact) >= needed || len(problems) > 0 || attempt == compareAttempts || !mesh.Sleep(ctx, compareInterval) {
			return intact, problems
		}
	}
}

// progress returns the position that follows the given digests of q.
func progress(q wire.VerifyRequest, digests []digestReply) wire.VerifyReply {
	reply := wire.VerifyReply{Store: q.Store, Percent: 100}
	for _, d := range digests {
		reply.Bytes, q.Until = d.Replica.Bytes, cmp.Or(q.Until, d.Replica.Last)
		if d.Next > 0 && d.Next <= q.Until && (reply.Next == nil || d.Next < reply.Next.From) {
			first := min(d.Replica.First, d.Next)
			reply.Next, reply.Percent = &wire.VerifyRequest{Store: q.Store, From: d.Next, Until: q.Until}, int(100*(d.Next-first)/(q.Until+1-first))
		}
	}
	return reply
}

// compare describes a difference between the replicas of a stream. It decides against a replica if at least two
// others agree, unless they lack one of its messages, because they may have copied that loss from each other.
func compare(stream string, digests []digestReply) comparison {
	c := comparison{Stream: stream}
	pairs, wrong := 0, map[string]int{}
	for n, a := range digests {
		for _, b := range digests[:n] {
			ofA, ofB := a.differenceFrom(&b), b.differenceFrom(&a)
			if ofA != "" {
				wrong[a.Node]++
			}
			if ofB != "" {
				wrong[b.Node]++
			}
			if difference := cmp.Or(ofA, ofB); difference != "" {
				pairs, c.Nodes = pairs+1, []string{a.Node, b.Node}
				c.Fault = &wire.NodeFault{Kind: wire.FaultDamage, Detail: fmt.Sprintf("the replicas of %s differ: %s", stream, difference)}
			}
		}
	}
	for node, n := range wrong {
		if n == pairs && n == len(digests)-1 && n >= 2 {
			c.Nodes, c.IsDecided = []string{node}, true
		}
	}
	return c
}

// differenceFrom describes a message of other that d lacks or stores differently. It returns "" if there is none.
// Each node has already compared its files with its Replica.
func (d *digestReply) differenceFrom(other *digestReply) string {
	own, theirs := d.Replica, other.Replica
	// The files of a KV bucket keep replaced values for different times, so they are compared only if none is missing.
	isContiguous, end := theirs.Messages == theirs.Last+1-theirs.First, slices.Max(append(slices.Collect(maps.Keys(d.Hashes)), 0))
	for _, seq := range slices.Sorted(maps.Keys(other.Hashes)) {
		switch hash, exists := d.Hashes[seq]; {
		case seq < max(own.First, theirs.First):
		case exists && hash != other.Hashes[seq]:
			return fmt.Sprintf("sequence %d is not the same on %s and %s", seq, d.Node, other.Node)
		case !exists && isContiguous && seq < end:
			return fmt.Sprintf("%s lacks sequence %d, which %s has", d.Node, seq, other.Node)
		}
	}
	if own.Applied == theirs.Applied && own.Last == theirs.Last && own.Messages < theirs.Messages {
		return fmt.Sprintf("%s has %d records and %s has %d", d.Node, own.Messages, other.Node, theirs.Messages)
	}
	if own.Applied > 0 && own.Applied == theirs.Applied && own.Last != theirs.Last {
		return fmt.Sprintf("after the same writes, %s ends at sequence %d and %s at %d", d.Node, own.Last, other.Node, theirs.Last)
	}
	return ""
}

// VerifyOthers returns nil if this node's data is not needed, because the other nodes have a leader and a majority of
// verified replicas for each of their streams and of the given ones. A leader holds every confirmed write.
func (a *Agent) VerifyOthers(ctx context.Context, streams []string) error {
	needed, err := a.majorities(ctx, streams)
	if err != nil {
		return err
	}
	for stream, n := range needed {
		if err := a.verifyStream(ctx, stream, n); err != nil {
			return err
		}
	}
	return nil
}

// CheckOthers returns nil if the other nodes hold a majority of current replicas of every stream. It reads no file.
func (a *Agent) CheckOthers(ctx context.Context) error {
	_, err := a.majorities(ctx, nil)
	return err
}

// majorities returns the size of a majority for the given streams and those of all nodes, or an error if the other
// nodes have fewer current replicas.
func (a *Agent) majorities(ctx context.Context, streams []string) (map[string]int, error) {
	reports := gatherVoters(ctx, a.nc, reportRequest{Replicas: true})
	if slices.ContainsFunc(reports, func(r report) bool {
		return r.IsMetaLeader && len(r.Members) == len(reports)+1 && r.Replicas["KV_"+layout.MeshBucket].Want > 1
	}) {
		streams = nil // all other members have replied, so a stream that none of them has is a leftover
	}
	for i := range reports {
		streams = slices.AppendSeq(streams, maps.Keys(reports[i].Replicas))
	}
	if !slices.ContainsFunc(reports, func(r report) bool { return r.IsMetaLeader }) {
		return nil, errors.New("the other nodes have no quorum")
	}
	needed, later := map[string]int{}, gatherReports(ctx, a.nc, reportRequest{Replicas: true})
	slices.Sort(streams)
	for _, stream := range streams {
		leader, current := currentReplicas(reports, later, stream)
		current = slices.DeleteFunc(current, func(node string) bool { return node == a.node.Name })
		if needed[stream] = quorum(leader.Want); len(current) < needed[stream] {
			return nil, fmt.Errorf("the other nodes have no complete majority of the replicas of %s", stream)
		}
	}
	return needed, nil
}

// currentReplicas returns the leader of a stream according to earlier, and the nodes that hold all of its confirmed
// writes according to later. It returns no nodes if there was no leader.
func currentReplicas(earlier, later []report, stream string) (leader Replica, nodes []string) {
	for i := range earlier {
		if r := earlier[i].Replicas[stream]; r.IsLeader && r.Committed >= leader.Committed {
			leader = r
		}
	}
	for i := range later {
		if r := later[i].Replicas[stream]; leader.IsLeader && r.IsComplete && r.Index >= leader.Committed {
			nodes = append(nodes, later[i].Node.Name)
		}
	}
	return leader, nodes
}
