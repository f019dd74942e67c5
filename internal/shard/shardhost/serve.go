package shardhost

import (
	"context"
	"errors"

	"github.com/waybill-mq/waybill/internal/shard/lease"
)

// servedShard is an open shard and its endpoints.
type servedShard[O Owner[O]] struct {
	*Shard[O]
	endpoints Endpoints
	detach    func(context.Context) // from HostOptions.Attach; may be nil
}

// serve adds a shard's endpoints and drains them when the shard closes for any reason. Otherwise
// both this instance and the next owner would reply to a request.
func (h *Host[O]) serve(ctx context.Context, shard *Shard[O]) (lease.Handle, error) {
	s := &servedShard[O]{Shard: shard, endpoints: Endpoints{Service: h.Mesh, Leases: h.leases, Shard: shard.Name()}}
	for _, request := range append(h.o.Requests(), auditRequest[O]()) {
		request.serve(&s.endpoints, shard)
	}
	if err := s.endpoints.Err; err != nil {
		return nil, errors.Join(err, s.Stop(ctx))
	}
	if h.o.Attach != nil {
		s.detach = h.o.Attach(shard)
	}
	h.served.Go(func() {
		<-shard.Done()
		if s.detach != nil {
			ended, cancel := context.WithCancel(context.Background())
			cancel()
			s.detach(ended)
		}
		ctx, cancel := context.WithTimeout(context.Background(), roundTripTimeout)
		defer cancel()
		if err := s.endpoints.Drain(ctx); err != nil {
			h.o.Logger.Warn("failed to drain endpoints of closed shard", "shard", shard.Name(), "error", err)
		}
	})
	return s, nil
}

// Stop handles the requests already received and then closes the shard.
func (s *servedShard[O]) Stop(ctx context.Context) error {
	if s.detach != nil {
		s.detach(ctx)
	}
	return errors.Join(s.endpoints.Drain(ctx), s.Shard.Stop(ctx))
}
