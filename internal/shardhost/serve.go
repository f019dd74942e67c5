package shardhost

import (
	"context"
	"errors"

	"github.com/waybill-mq/waybill/internal/lease"
	"github.com/waybill-mq/waybill/internal/mesh"
)

// servedShard is an open shard and its endpoints.
type servedShard[O Owner[O]] struct {
	*Shard[O]
	endpoints []*mesh.Subscription
	detach    func(context.Context) // from HostOptions.Attach; may be nil
}

// serve adds a shard's endpoints and drains them when the shard closes for any reason. Otherwise
// both this instance and the next owner would reply to a request.
func (h *Host[O]) serve(ctx context.Context, shard *Shard[O]) (lease.Handle, error) {
	endpoints, err := h.endpoints(shard)
	s := &servedShard[O]{Shard: shard, endpoints: endpoints}
	if err != nil {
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
		if err := s.drain(ctx); err != nil {
			h.o.Logger.Warn("failed to drain endpoints of closed shard", "shard", shard.Name(), "error", err)
		}
	})
	return s, nil
}

func (h *Host[O]) endpoints(shard *Shard[O]) ([]*mesh.Subscription, error) {
	audit, err := Serve(h, shard, auditRequest[O]())
	if err != nil {
		return nil, err
	}
	if h.o.Serve == nil {
		return []*mesh.Subscription{audit}, nil
	}
	own, err := h.o.Serve(shard)
	return append(own, audit), err
}

// Subscriptions collects the endpoints of a shard and the errors from adding them.
type Subscriptions struct {
	All  []*mesh.Subscription
	errs []error
}

// Add records the result of a call to Serve.
func (s *Subscriptions) Add(one *mesh.Subscription, err error) {
	if err != nil {
		s.errs = append(s.errs, err)
		return
	}
	s.All = append(s.All, one)
}

// Err returns the joined errors passed to Add.
func (s *Subscriptions) Err() error { return errors.Join(s.errs...) }

// Stop handles the requests already received and then closes the shard.
func (s *servedShard[O]) Stop(ctx context.Context) error {
	if s.detach != nil {
		s.detach(ctx)
	}
	return errors.Join(s.drain(ctx), s.Shard.Stop(ctx))
}

func (s *servedShard[O]) drain(ctx context.Context) error {
	errs := make([]error, 0, len(s.endpoints))
	for _, e := range s.endpoints {
		errs = append(errs, e.Drain(ctx))
	}
	return errors.Join(errs...)
}
