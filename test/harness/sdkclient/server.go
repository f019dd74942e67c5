package sdkclient

import (
	"context"
	"errors"
	"io"
	"net/rpc"
	"reflect"
	"runtime"
	"sync"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Serve connects to the mesh at url and runs the calls of a Remote until conn is closed. It reads its
// credentials from the environment.
func Serve(ctx context.Context, url string, conn io.ReadWriteCloser) error {
	auth, err := natsauth.FromEnv()
	if err != nil {
		return err
	}
	sdk, err := client.Connect(ctx, url, client.Auth(auth), client.DrainTimeout(0))
	if err != nil {
		return err
	}
	server := rpc.NewServer()
	if err := server.RegisterName("SDK", &service{ctx: ctx, local: Local{sdk}, deliveries: make(chan Delivery)}); err != nil {
		return err
	}
	server.ServeConn(conn)
	return nil
}

// Delivery is a delivery whose handler waits for a Settlement from the Remote.
type Delivery struct {
	Token uint64
	To    Target

	ID                              string
	Attempt, MaxRetries, Generation int
	Data                            []byte
}

// Settlement is the outcome of the Delivery with the same token.
type Settlement struct {
	Token   uint64
	Outcome protocol.Outcome
}

// Published is the result of a publish. Unlike an RPC error, it preserves the error code.
type Published struct {
	MessageID string
	Code      protocol.Code
	Error     string
}

// service has the RPC methods that a Remote calls. net/rpc requires an argument and a reply, so unused
// ones are booleans.
type service struct {
	ctx        context.Context // of Serve; RPC methods receive no context
	local      Local
	deliveries chan Delivery

	mu      sync.Mutex
	waiting []chan protocol.Outcome // by token
}

func (s *service) Source(_ bool, file *string) error {
	connect := runtime.FuncForPC(reflect.ValueOf(client.Connect).Pointer())
	*file, _ = connect.FileLine(connect.Entry())
	return nil
}

func (s *service) Publish(m Message, result *Published) error {
	receipt, err := s.local.Publish(s.ctx, m)
	if err != nil {
		result.Code, result.Error = protocol.CodeOf(err), err.Error()
	} else {
		result.MessageID = receipt.MessageID
	}
	return nil
}

func (s *service) Subscribe(to Target, _ *bool) error {
	return s.local.Subscribe(s.ctx, to, func(ctx context.Context, d *client.Delivery) protocol.Outcome {
		outcome := make(chan protocol.Outcome, 1)
		s.mu.Lock()
		token := uint64(len(s.waiting))
		s.waiting = append(s.waiting, outcome)
		s.mu.Unlock()
		select {
		case s.deliveries <- Delivery{Token: token, To: to, ID: d.ID, Attempt: d.Attempt, MaxRetries: d.MaxRetries, Generation: d.Generation, Data: d.Data}:
			return <-outcome
		case <-ctx.Done():
			return protocol.Cancelled
		}
	})
}

// Next waits for a delivery. It fails once the SDK's client has stopped.
func (s *service) Next(_ bool, d *Delivery) error {
	select {
	case *d = <-s.deliveries:
		return nil
	case <-s.local.SDK.Done():
		return errors.Join(errors.New("the client has stopped"), s.local.SDK.Err())
	}
}

func (s *service) Settle(settlement Settlement, _ *bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.waiting[settlement.Token] <- settlement.Outcome
	s.waiting[settlement.Token] = nil
	return nil
}

func (s *service) Close(_ bool, _ *bool) error { return s.local.Close(s.ctx) }
