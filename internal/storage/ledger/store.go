package ledger

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cenkalti/backoff/v5"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/subjectguard"
)

// store abstracts a ledger's I/O: its log and its handovers (message transfers) to other ledgers.
// Methods that take a context block and are called outside the ledger's goroutine. The exported
// methods match those of jslog.Log, the JetStream implementation of the log.
type store interface {
	Newest(ctx context.Context) (jslog.Frame, error)
	Missing(ctx context.Context, after uint64) ([]uint64, error)
	Read(ctx context.Context, from uint64, n int, f func(jslog.Frame) bool) error
	Append(ctx context.Context, expected uint64, frame []byte) (uint64, error)
	Publish(expected uint64, frame []byte, done func(seq uint64, err error))
	ConnectionLost() bool
	// sendHandover sends a batch to the owner of another ledger and returns the reply. It returns
	// errTooLong if the batch is too large to send.
	sendHandover(ctx context.Context, dest string, batch []byte) ([]byte, error)
	Sleep(ctx context.Context, d time.Duration) error
	MaxFrame() int
	NewBackoff() backoff.BackOff
}

// errTooLong indicates that a handover batch exceeds the server's max_payload.
var errTooLong = errors.New("ledger: batch exceeds the NATS payload limit")

const (
	// subjectOpened announces that a ledger was opened. The payload is its name.
	subjectOpened = wire.SubjectEvent + "ledger.opened"
	// handoverTimeout bounds the request that sends a batch of handovers.
	handoverTimeout = 5 * time.Second
)

// natsStore implements store on NATS.
type natsStore struct {
	*jslog.Log
	conn   *nats.Conn
	ledger string
	post   func(func())
	subs   []*nats.Subscription
}

func newNatsStore(conn *nats.Conn, stream, ledger string, post func(func())) *natsStore {
	return &natsStore{Log: jslog.New(conn, stream, ledger, post), conn: conn, ledger: ledger, post: post}
}

// watchElections subscribes to the elections of the stream's leader. Recovery needs them too, because
// a node that stops hands over its shards and its stream leaders at almost the same time.
func (s *natsStore) watchElections() error {
	sub, err := s.conn.Subscribe(s.ElectionSubject(), s.HandleElection)
	if err != nil {
		return fmt.Errorf("ledger %s: %w", s.ledger, err)
	}
	s.subs = append(s.subs, sub)
	return nil
}

// subscribe subscribes to commit acknowledgments, incoming handovers and announcements of opened
// ledgers, and then announces this ledger.
func (s *natsStore) subscribe(l *Ledger) error {
	handlers := map[string]nats.MsgHandler{
		s.AckSubject():                  s.HandleAck,
		wire.SubjectHandover + s.ledger: func(m *nats.Msg) { s.onHandover(l, m) },
		subjectOpened: func(m *nats.Msg) {
			dest := string(m.Data)
			s.post(func() { l.relay.resetBackoff(dest) })
		},
	}
	for subject, h := range handlers {
		sub, err := s.conn.Subscribe(subject, subjectguard.Requests(l.log, h))
		if err != nil {
			s.unsubscribe()
			return fmt.Errorf("ledger %s: %w", s.ledger, err)
		}
		s.subs = append(s.subs, sub)
		_ = sub.SetPendingLimits(-1, -1) // fails only if the subscription is closed
	}
	_ = s.conn.Publish(subjectOpened, []byte(s.ledger)) // best effort; senders also retry on a timer
	return nil
}

func (s *natsStore) unsubscribe() {
	for _, sub := range s.subs {
		_ = sub.Unsubscribe() // fails only if the connection is closed
	}
}

func (s *natsStore) onHandover(l *Ledger, m *nats.Msg) {
	s.post(func() {
		l.inbox.receive(m.Data, l.closing || l.isPaused, func(answer []byte) { _ = m.Respond(answer) }) // the sender retries if the reply is lost
	})
}

func (s *natsStore) sendHandover(ctx context.Context, dest string, batch []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, handoverTimeout)
	defer cancel()
	m, err := s.conn.RequestWithContext(ctx, wire.SubjectHandover+dest, batch)
	switch {
	case errors.Is(err, nats.ErrMaxPayload):
		return nil, errTooLong
	case err != nil:
		return nil, err
	}
	return m.Data, nil
}
