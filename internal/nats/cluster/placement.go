package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// CheckOwn returns nil if all replicas of this node are complete, and no stream is waiting for a replica on it.
func (a *Agent) CheckOwn(ctx context.Context) error {
	own := a.server.Replicas()
	for stream, r := range own {
		if !r.IsComplete {
			return fmt.Errorf("the replica of %s has not caught up with a leader", stream)
		}
	}
	return checkPlacement(own, gatherVoters(ctx, a.nc, reportRequest{Replicas: true}))
}

// checkPlacement returns an error if a stream has too few replicas and none of them is in own. JetStream assigns such a
// stream to a new member only some time after it has joined. Members without a report may hold a replica.
func checkPlacement(own map[string]Replica, reports []report) error {
	leader := slices.IndexFunc(reports, func(r report) bool { return r.IsMetaLeader })
	if leader < 0 {
		return errors.New("the meta leader has not responded")
	}
	unreported := max(len(reports[leader].Members)-len(reports), 0)
	holders, wanted := map[string]int{}, map[string]int{}
	for i := range reports {
		for stream, r := range reports[i].Replicas {
			holders[stream]++
			if r.IsLeader { // a stream without a leader may be a leftover
				wanted[stream] = r.Want
			}
		}
	}
	for stream, want := range wanted {
		if _, isHeld := own[stream]; !isHeld && holders[stream]+unreported < want {
			return fmt.Errorf("this node has not received its replica of %s", stream)
		}
	}
	return nil
}
