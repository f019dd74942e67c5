package staging

import (
	"cmp"
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
)

var errStartMustWait = protocol.Errorf(protocol.CodeUnavailable, "a queue of the execution's shard is being reconfigured; the execution was not started: send the request again")

// Start describes what the start request of an execution stores in one commit.
type Start struct {
	Execution, User string
	Input           []*Publication
	// OtherEntries and OtherBytes describe everything but the Input.
	OtherEntries, OtherBytes int64
}

// AdmitStart returns an error unless StoreFollowUp can now store all of the input in the ledger, within the quotas that
// apply to publishes. Otherwise it returns the input's size there.
func (st *Stager) AdmitStart(s *Start) (size int, _ error) {
	counts, bytes := make(map[string]int64), make(map[string]int64)
	total := s.OtherBytes
	for _, p := range s.Input {
		if err := cmp.Or(st.ApplyPayloadFields(p), st.checkFirst(p, st.Queues.GetOrTemporary(p.Route.Queue))); err != nil {
			return 0, err
		}
		counts[p.Route.Queue]++
		bytes[p.Route.Queue] += p.Size
		total += p.Size
	}
	if st.Queues.RefusesPublishes {
		return 0, publish.ErrDraining
	}
	for _, name := range slices.Sorted(maps.Keys(counts)) {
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
		n, err := st.CheckFollowUp(p)
		if err != nil {
			return 0, err
		}
		size += n
	}
	return size, nil
}

// checkStart returns QUOTA_EXCEEDED unless the mesh and the user's share have room for a start of size bytes.
func (ad *Admission) checkStart(s *Start, size int64) error {
	cost := ledger.EstimateUsage(int64(len(s.Input))+s.OtherEntries, size)
	share := ad.ShareOf(s.User, cost)
	return cmp.Or(ad.Usage.Admit(scope.ScopedName(s.Execution, "*"), wire.Usage{}, cost, share), ad.Limits.CheckDisk(size))
}
