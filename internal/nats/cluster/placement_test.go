package cluster

import "testing"

func TestCheckPlacement_WaitsOnlyForMissingReplicas(t *testing.T) {
	// Each letter is a member: the stream's Leader, a Follower, an Empty node or an Offline one. The last one checks.
	for nodes, want := range map[string]bool{
		"EEE": true, "LFF": true, "LOF": true, "LFFEE": true, "LFOEE": true, "FEE": true,
		"LFE": false, "LOE": false, "LFEEE": false, "OFF": false,
	} {
		var reports []report
		for i, node := range nodes {
			r := report{Members: make([]string, len(nodes)), IsMetaLeader: i == 0}
			if node != 'E' {
				r.Replicas = map[string]Replica{"S": {Want: 3, IsLeader: node == 'L'}}
			}
			if node != 'O' {
				reports = append(reports, r)
			}
		}
		if err := checkPlacement(reports[len(reports)-1].Replicas, reports); (err == nil) != want {
			t.Errorf("%s: got error %v, want success: %t", nodes, err, want)
		}
	}
}
