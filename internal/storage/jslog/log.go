// Package jslog stores append-only logs in JetStream, with fenced appends, ranged reads and purges.
// Each log belongs to one ledger (a shard's message store) and consists of frames, opaque JetStream
// messages that each hold one commit.
package jslog

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cenkalti/backoff/v5"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
)

const (
	headerExpected = "Nats-Expected-Last-Subject-Sequence"
	headerSequence = "Nats-Sequence"
	headerStatus   = "Status"

	directGetPrefix = "$JS.API.DIRECT.GET."

	errCodeFenced = 10071 // wrong last sequence; the description includes the actual one
	errCodeBusy   = 10164 // an earlier write to the subject is still in progress

	errCodeNoResources = 10023 // the server has reached a resource limit
	errCodeNoStorage   = 10047 // the server's storage is full
	errCodeNotStored   = 10077 // the stream is full, or the write failed

	errCodeAccountFull    = 10002 // the account has reached its storage limit
	errCodeSubjectOverlap = 10065 // another stream has one of the subjects
	errCodeStreamTooLarge = 10122 // max_bytes exceeds the account's limit per stream

	minBackoff = 20 * time.Millisecond
	maxBackoff = time.Second
	jitter     = 0.25

	// requestTimeout bounds a single NATS request.
	requestTimeout = 5 * time.Second
	// readBytes and readFrames limit the size of one read, and maxReads limits the concurrent reads
	// of a process. The server closes a connection that has more than 64 MiB pending (max_pending),
	// which would affect all ledgers on it.
	readBytes  = 16 << 20
	readFrames = 512
	maxReads   = 3
	// clusterReadBytes replaces readBytes on a cluster. The pings of a route wait behind the reply, and an overloaded
	// node would close the route, or time out and request the same frames again.
	clusterReadBytes = 2 << 20
	// maxFrame is the maximum frame size, regardless of the server's max_payload.
	maxFrame = 4 << 20
	// frameOverhead is the part of max_payload that is reserved for NATS headers.
	frameOverhead = 4 << 10
)

// readSlots is a semaphore that limits the concurrent reads of the process.
var readSlots = make(chan struct{}, maxReads)

// Log is the log of one ledger: a subject of a JetStream stream. Publish and ConnectionLost must be
// called from one goroutine, the one that runs the functions passed to post. The other methods are
// safe for concurrent use.
type Log struct {
	conn    *nats.Conn
	stream  string
	subject string
	post    func(func())
	inbox   string
	term    jswait.Term

	// The following fields are used only in the publishing goroutine.
	serial     uint64
	pending    func(uint64, error) // callback of the last publish; nil once called
	reconnects uint64              // reconnect count at the last publish
}

// commitAckPrefix starts the reply subject of commits. Waybill reserves this prefix. With an
// ordinary inbox, a client could direct Waybill's reply to its own publish there, and that reply
// would parse as a JetStream acknowledgment.
const commitAckPrefix = "wb.ack."

// New returns the log of a ledger. post must run a function in the goroutine that calls Publish.
func New(conn *nats.Conn, stream, ledger string, post func(func())) *Log {
	return &Log{
		conn: conn, stream: stream, post: post,
		subject: shardmap.Subject(shardmap.ServiceOf(ledger), ledger), inbox: commitAckPrefix + nuid.Next(),
	}
}

// message returns the NATS message for a frame, fenced by the expected sequence. All writes to the
// log must use it.
func (s *Log) message(expected uint64, frame []byte) *nats.Msg {
	m := nats.NewMsg(s.subject)
	m.Header.Set(headerExpected, strconv.FormatUint(expected, 10))
	m.Data = frame
	return m
}

// Publish is an asynchronous Append. It calls done at most once, in the goroutine that calls
// Publish. frame may be reused after Publish returns.
func (s *Log) Publish(expected uint64, frame []byte, done func(uint64, error)) {
	s.serial++
	serial := s.serial
	s.pending = done
	s.reconnects = s.conn.Stats().Reconnects
	m := s.message(expected, frame)
	m.Reply = s.inbox + "." + strconv.FormatUint(serial, 10)
	if err := s.conn.PublishMsg(m); err != nil {
		s.post(func() { s.completePublish(serial, 0, err) })
	}
}

// ConnectionLost reports whether the connection was interrupted since the last publish.
func (s *Log) ConnectionLost() bool {
	return !s.conn.IsConnected() || s.conn.Stats().Reconnects != s.reconnects
}

// AckSubject returns the subject on which the acknowledgments of Publish arrive. The caller must
// subscribe HandleAck to it.
func (s *Log) AckSubject() string { return s.inbox + ".*" }

// ElectionSubject returns the subject on which JetStream announces a new leader of the log's stream.
// The caller should subscribe HandleElection to it before the first request.
func (s *Log) ElectionSubject() string { return jswait.ElectionSubject(s.stream) }

// HandleElection makes pending calls of Publish, Append and Newest fail with jswait.ErrLeaderChanged.
func (s *Log) HandleElection(*nats.Msg) {
	s.term.End()
	s.post(func() { s.completePublish(s.serial, 0, jswait.ErrLeaderChanged) })
}

// Scan calls f with every frame of a stream's ledgers in order, until f returns false.
func Scan(ctx context.Context, conn *nats.Conn, stream string, f func(Frame) bool) error {
	all := Log{conn: conn, stream: stream, subject: shardmap.SubjectPrefix + ">"}
	return all.Read(ctx, 1, math.MaxInt, f)
}

// HandleAck handles a commit acknowledgment in the NATS client's goroutine.
func (s *Log) HandleAck(m *nats.Msg) {
	serial, err := strconv.ParseUint(m.Subject[len(s.inbox)+1:], 10, 64)
	if err != nil {
		return
	}
	seq, err := parseAck(m)
	s.post(func() { s.completePublish(serial, seq, err) })
}

// completePublish runs in the publishing goroutine and reports the result of the latest publish.
// Results of earlier publishes are ignored.
func (s *Log) completePublish(serial, seq uint64, err error) {
	if done := s.pending; serial == s.serial && done != nil {
		s.pending = nil
		done(seq, err)
	}
}

var errNoResponders = errors.New("no JetStream stream responded to the write of a log commit")

func parseAck(m *nats.Msg) (uint64, error) {
	if m.Header.Get(headerStatus) != "" {
		return 0, errNoResponders
	}
	var ack struct {
		Seq   uint64              `json:"seq"`
		Error *jetstream.APIError `json:"error"`
	}
	if err := json.Unmarshal(m.Data, &ack); err != nil {
		return 0, fmt.Errorf("malformed commit acknowledgment: %w", err)
	}
	if ack.Error != nil {
		if ack.Error.ErrorCode == errCodeFenced {
			return 0, parseFencedError(ack.Error)
		}
		if ack.Error.ErrorCode == errCodeBusy {
			return 0, ErrBusy
		}
		return 0, apiError{ack.Error}
	}
	if ack.Seq == 0 {
		return 0, errors.New("JetStream's commit acknowledgment has no sequence number")
	}
	return ack.Seq, nil
}

// parseFencedError extracts the sequence from a description such as "wrong last sequence: 42".
func parseFencedError(e *jetstream.APIError) error {
	_, number, _ := strings.Cut(e.Description, ": ")
	last, err := strconv.ParseUint(number, 10, 64)
	if err != nil {
		last = 0
	}
	return &FencedError{last}
}

// Append writes a frame if the ledger's newest frame has the sequence expected, and returns the
// new sequence. Otherwise it returns a *FencedError. After any other error the frame may have
// been written, or may still be written later.
func (s *Log) Append(ctx context.Context, expected uint64, frame []byte) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	m, err := jswait.DuringTerm(ctx, &s.term, func(ctx context.Context) (*nats.Msg, error) {
		return requestOnConnection(ctx, s.conn, s.message(expected, frame))
	})
	if err != nil {
		return 0, err
	}
	return parseAck(m)
}

// requestOnConnection sends a request, and stops waiting for the reply when the connection is lost.
func requestOnConnection(ctx context.Context, conn *nats.Conn, request *nats.Msg) (*nats.Msg, error) {
	lost := conn.StatusChanged(nats.RECONNECTING)
	ctx, cancel := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() {
		<-lost
		cancel(nats.ErrDisconnected)
	})
	defer watcher.Wait()
	defer conn.RemoveStatusListener(lost) // closes lost
	reply, err := conn.RequestMsgWithContext(ctx, request)
	if errors.Is(err, context.Canceled) && errors.Is(context.Cause(ctx), nats.ErrDisconnected) {
		err = nats.ErrDisconnected
	}
	return reply, err
}

// Newest returns the ledger's newest frame according to the stream's leader, with sequence 0 if
// there is none. It returns ErrUnreadable if the frame exists but cannot be read.
func (s *Log) Newest(ctx context.Context) (Frame, error) {
	newest, err := jswait.DuringTerm(ctx, &s.term, func(ctx context.Context) (Frame, error) { return NewestOf(ctx, s.conn, s.stream, s.subject) })
	if err != nil || newest.Seq > 0 {
		return newest, err
	}
	// JetStream reports a corrupt frame as not found, but still counts it for the subject.
	info, err := StreamInfo(ctx, s.conn, s.stream, s.subject)
	if err == nil && len(info.Subjects) > 0 {
		err = ErrUnreadable
	}
	return Frame{}, err
}

// Missing returns the sequences greater than after that were lost from the stream rather than
// purged. If after is 0, meaning that the ledger has no frame, the result also includes the
// sequence before the stream's first one, because a purge never removes a ledger's newest
// frame.
func (s *Log) Missing(ctx context.Context, after uint64) ([]uint64, error) {
	request := func() (StreamState, error) { return StreamInfo(ctx, s.conn, s.stream, s.subject) }
	info, err := backoff.Retry(ctx, request, backoff.WithBackOff(s.NewBackoff()), backoff.WithMaxElapsedTime(0))
	if err != nil {
		return nil, err
	}
	gone := slices.DeleteFunc(info.Deleted, func(seq uint64) bool { return seq <= after })
	if after == 0 && info.First > 1 {
		gone = slices.Insert(gone, 0, info.First-1)
	}
	return gone, nil
}

// Read calls f with up to n of the ledger's frames in order, starting at sequence from, until f
// returns false or the log ends. It retries failed requests until ctx ends.
func (s *Log) Read(ctx context.Context, from uint64, n int, f func(Frame) bool) error {
	wait := s.NewBackoff()
	for n > 0 {
		took, last, err := s.readSome(ctx, from, min(n, readFrames), f)
		if err == nil && took == 0 {
			// Any replica may reply, even one that lags far behind. Only the leader knows where the log ends.
			took, last, err = s.readFromLeader(ctx, from, f)
		}
		if err == nil && (took == 0 || last == 0) {
			return nil
		}
		if took > 0 {
			from, n = last+1, n-took
			wait.Reset()
		}
		if err != nil {
			if err := s.Sleep(ctx, wait.NextBackOff()); err != nil {
				return err
			}
		}
	}
	return nil
}

// readFromLeader is like readSome but requests a single frame from the stream's leader.
func (s *Log) readFromLeader(ctx context.Context, from uint64, f func(Frame) bool) (took int, last uint64, err error) {
	frame, err := jswait.DuringTerm(ctx, &s.term, func(ctx context.Context) (Message, error) {
		return ReadNextOf(ctx, s.conn, s.stream, s.subject, from)
	})
	switch {
	case err != nil || frame.Seq == 0:
		return 0, 0, err
	case !f(Frame{frame.Seq, frame.Data}):
		return 1, 0, nil
	default:
		return 1, frame.Seq, nil
	}
}

// readSome sends one read request. It returns the number of frames received and the sequence of the
// last one, or 0 if f returned false.
func (s *Log) readSome(ctx context.Context, from uint64, n int, f func(Frame) bool) (took int, last uint64, err error) {
	select {
	case readSlots <- struct{}{}:
		defer func() { <-readSlots }()
	case <-ctx.Done():
		return 0, 0, context.Cause(ctx)
	}
	maxBytes := readBytes
	if s.conn.ConnectedClusterName() != "" {
		maxBytes = clusterReadBytes
	}
	err = s.readDirect(ctx, from, n, maxBytes, func(seq uint64, m *nats.Msg) (bool, error) {
		took, last = took+1, 0
		more := f(Frame{seq, m.Data})
		if more {
			last = seq
		}
		return more, nil
	})
	return took, last, err
}

// readDirect requests up to n frames or about maxBytes from any replica, starting at the sequence from.
// It calls f with each one until f returns false or an error.
func (s *Log) readDirect(ctx context.Context, from uint64, n, maxBytes int, f func(seq uint64, m *nats.Msg) (bool, error)) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	sub, err := s.conn.SubscribeSync(s.conn.NewInbox())
	if err != nil {
		return err
	}
	defer func() { _ = sub.Unsubscribe() }() // fails only if the connection is closed
	_ = sub.SetPendingLimits(-1, -1)
	request := fmt.Sprintf(`{"seq":%d,"batch":%d,"max_bytes":%d,"next_by_subj":%q}`, from, n, maxBytes, s.subject)
	if err := s.conn.PublishRequest(directGetPrefix+s.stream, sub.Subject, []byte(request)); err != nil {
		return err
	}
	for {
		m, err := sub.NextMsgWithContext(ctx)
		if err != nil {
			return err
		}
		switch status := m.Header.Get(headerStatus); {
		case status == "204" || status == "404":
			return nil
		case status != "":
			return fmt.Errorf("failed to read the log: %s %s", status, m.Header.Get("Description"))
		}
		seq, err := strconv.ParseUint(m.Header.Get(headerSequence), 10, 64)
		if err != nil {
			return err
		}
		if more, err := f(seq, m); !more || err != nil {
			return err
		}
	}
}

// NewBackoff returns the delays between attempts at an operation on the log. They double from 20 ms
// to 1 s, with jitter so that the ledgers of a process do not retry in lockstep.
func (*Log) NewBackoff() backoff.BackOff {
	return &backoff.ExponentialBackOff{InitialInterval: minBackoff, RandomizationFactor: jitter, Multiplier: 2, MaxInterval: maxBackoff}
}

// Sleep waits for d. If ctx ends first, it returns the cause.
func (*Log) Sleep(ctx context.Context, d time.Duration) error {
	if !mesh.Sleep(ctx, d) {
		return context.Cause(ctx)
	}
	return nil
}

// MaxFrame returns the maximum frame size in bytes.
func (s *Log) MaxFrame() int {
	return MaxFrameSize(s.conn.MaxPayload())
}

// MaxFrameSize returns the maximum frame size on a server whose max_payload is natsPayload.
func MaxFrameSize(natsPayload int64) int { return min(maxFrame, int(natsPayload)-frameOverhead) }

// Frame is a frame read from the log. Its data may be retained but must not be modified.
type Frame struct {
	Seq  uint64
	Data []byte
}

// ErrUnreadable indicates that the newest frame exists but JetStream does not return it.
var ErrUnreadable = errors.New("the newest commit in the log cannot be read")

// ErrBusy rejects a frame because the stream is still replicating an earlier frame of the log. This
// also happens without a failure, because JetStream acknowledges a frame just before it clears that
// state.
var ErrBusy = errors.New("log write rejected because an earlier write is still in progress")

// FencedError rejects a frame whose expected sequence is out of date. Last is the actual newest
// sequence, or 0 if unknown.
type FencedError struct{ Last uint64 }

func (e *FencedError) Error() string {
	return "log write rejected because its expected sequence is out of date; the newest sequence is " + strconv.FormatUint(e.Last, 10)
}
