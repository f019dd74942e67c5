package staging

import (
	"cmp"
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/publish"
)

var errStartMustWait = protocol.Errorf(protocol.CodeUnavailable, "the execution's shard is opening or changing a queue; the execution was not started: send the request again")

// Start describes what the start request of an execution stores in one commit.
type Start struct {
	Execution, User string
	Input           []*Publication
	FinalQueue      string // empty without a final stage
	OtherBytes      int64  // the size of everything but the Input
}

// AdmitStart returns an error unless StoreFollowUp can now store all of the input in the ledger, within the quotas that
// apply to publishes. Otherwise it returns the input's size there. It can leave empty queues behind.
func (st *Stager) AdmitStart(s *Start) (size int, _ error) {
	counts, bytes := make(map[string]int64), make(map[string]int64)
	if s.FinalQueue != "" {
		counts[s.FinalQueue] = 0
	}
	total := s.OtherBytes
	for _, p := range s.Input {
		counts[p.Route.Queue]++
		bytes[p.Route.Queue] += p.Size
		total += p.Size
	}
	if st.Queues.Draining {
		return 0, publish.ErrDraining
	}
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		if st.Queues.GetOrTemporary(name).IsRemote() {
			return 0, protocol.Errorf(protocol.CodeUnsupported, "queue %s is on a remote broker, which does not support start requests: "+
				"place the execution's routes on the builtin broker, or publish the input and then close the execution", name)
		}
		if err := st.Admission.Limits.Limits.CheckQueue(name, counts[name]-1, 0, bytes[name]); err != nil {
			return 0, protocol.Errorf(protocol.CodeQuotaExceeded, "%d input messages of %d bytes exceed the limits of queue %s: "+
				"send fewer, or raise limits.queue_messages and limits.queue_bytes", counts[name], bytes[name], name)
		}
	}
	if st.MustWait(&FollowUps{Targets: counts}) {
		return 0, errStartMustWait
	}
	if err := st.Admission.checkStart(s, total); err != nil {
		return 0, err
	}
	for _, p := range s.Input {
		n, _, err := st.CheckFollowUp(p)
		if err != nil {
			return 0, err
		}
		size += n
	}
	return size, nil
}

// checkStart returns QUOTA_EXCEEDED unless the mesh and the user's share have room for a start of size bytes.
func (ad *Admission) checkStart(s *Start, size int64) error {
	const ownEntries = 2 // the execution's record and its stored request
	messages := int64(len(s.Input))
	cost := ledger.EstimateUsage(messages+ownEntries, size)
	var share quota.Share
	if ad.Limits.PerUser && s.User != "" {
		share = quota.Share{User: s.User, Usage: ad.usageOf(s.User).Add(cost)}
	}
	return cmp.Or(ad.Usage.Admit(scope.ScopedName(s.Execution, "*"), wire.Usage{}, cost, share), ad.Limits.CheckMesh(max(messages, 1), size))
}
