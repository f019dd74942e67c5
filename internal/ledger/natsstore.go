package ledger

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/protocol/subjectguard"
)

const (
	headerExpected = "Nats-Expected-Last-Subject-Sequence"
	headerSequence = "Nats-Sequence"
	headerStatus   = "Status"

	errCodeFenced   = 10071 // wrong last sequence; the description includes the actual one
	errCodeNotFound = 10037 // message not found

	errCodeNoResources = 10023 // the server has reached a resource limit
	errCodeNoStorage   = 10047 // the server's storage is full
	errCodeNotStored   = 10077 // the stream is full, or the write failed

	errCodeAccountFull    = 10002 // the account has reached its storage limit
	errCodeSubjectOverlap = 10065 // another stream has one of the subjects
	errCodeStreamTooLarge = 10122 // max_bytes exceeds the account's limit per stream

	// requestTimeout bounds a single NATS request.
	requestTimeout = 5 * time.Second
	// readBytes and readFrames limit the size of one read, and maxReads limits the concurrent reads
	// of a process. The server closes a connection that has more than 64 MiB pending (max_pending),
	// which would affect all ledgers on it.
	readBytes  = 16 << 20
	readFrames = 512
	maxReads   = 3
	// maxFrame is the maximum frame size, regardless of the server's max_payload.
	maxFrame = 4 << 20
	// frameOverhead is the part of max_payload that is reserved for NATS headers.
	frameOverhead = 4 << 10

	// subjectOpened announces that a ledger was opened. The payload is its name.
	subjectOpened = protocol.SubjectEvent + "ledger.opened"
)

// readSlots is a semaphore that limits the concurrent reads of the process.
var readSlots = make(chan struct{}, maxReads)

// natsStore implements store on JetStream.
type natsStore struct {
	conn    *nats.Conn
	stream  string
	ledger  string
	subject string
	post    func(func())
	inbox   string
	subs    []*nats.Subscription

	// The following fields are used only in the ledger's goroutine.
	serial     uint64
	pending    func(uint64, error) // callback of the last publish; nil once called
	reconnects uint64              // reconnect count at the last publish
}

// Subject returns the subject on which a ledger's frames are published.
func Subject(service, ledger string) string { return subjectPrefix + service + "." + ledger }

const subjectPrefix = "wb.log."

// commitAckPrefix starts the reply subject of commits. It is reserved, unlike an inbox,
// because a publish receipt directed there would parse as a JetStream acknowledgement.
const commitAckPrefix = "wb.ack."

func newNatsStore(conn *nats.Conn, stream, ledger string, post func(func())) *natsStore {
	return &natsStore{
		conn: conn, stream: stream, ledger: ledger, post: post,
		subject: Subject(serviceOf(ledger), ledger), inbox: commitAckPrefix + nuid.Next(),
	}
}

// serviceOf returns the service part of a ledger name.
func serviceOf(ledger string) string {
	for i := len(ledger) - 1; i > 0; i-- {
		if ledger[i] == '-' {
			return ledger[:i]
		}
	}
	return ledger
}

// subscribe subscribes to commit acknowledgments, incoming handovers and announcements of opened
// ledgers, and then announces this ledger.
func (s *natsStore) subscribe(l *Ledger) error {
	handlers := map[string]nats.MsgHandler{
		s.inbox + ".*":                      s.onAck,
		protocol.SubjectHandover + s.ledger: func(m *nats.Msg) { s.onHandover(l, m) },
		subjectOpened: func(m *nats.Msg) {
			dest := string(m.Data)
			s.post(func() { l.resetHandoverBackoff(dest) })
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
		l.receive(m.Data, func(answer []byte) { _ = m.Respond(answer) }) // the sender retries if the reply is lost
	})
}

// message returns the NATS message for a frame, fenced by the expected sequence. All writes to the
// log must use it.
func (s *natsStore) message(expected uint64, frame []byte) *nats.Msg {
	m := nats.NewMsg(s.subject)
	m.Header.Set(headerExpected, strconv.FormatUint(expected, 10))
	m.Data = frame
	return m
}

func (s *natsStore) publish(expected uint64, frame []byte, done func(uint64, error)) {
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

// connectionLost reports whether the connection was interrupted since the last publish.
func (s *natsStore) connectionLost() bool {
	return !s.conn.IsConnected() || s.conn.Stats().Reconnects != s.reconnects
}

// onAck handles a commit acknowledgment in the NATS client's goroutine.
func (s *natsStore) onAck(m *nats.Msg) {
	serial, err := strconv.ParseUint(m.Subject[len(s.inbox)+1:], 10, 64)
	if err != nil {
		return
	}
	seq, err := parseAck(m)
	s.post(func() { s.completePublish(serial, seq, err) })
}

// completePublish runs in the ledger's goroutine and reports the result of the latest publish.
// Results of earlier publishes are ignored.
func (s *natsStore) completePublish(serial, seq uint64, err error) {
	if done := s.pending; serial == s.serial && done != nil {
		s.pending = nil
		done(seq, err)
	}
}

type apiError struct {
	Code        int    `json:"code"`
	ErrCode     int    `json:"err_code"`
	Description string `json:"description"`
}

func (e *apiError) Error() string { return fmt.Sprintf("JetStream: %s (%d)", e.Description, e.ErrCode) }

// isStorageFull reports whether a write failed because the server, disk, account or stream is full.
func isStorageFull(err error) bool {
	code := 0
	if refused, ok := errors.AsType[*apiError](err); ok {
		code = refused.ErrCode
	} else if refused, ok := errors.AsType[*jetstream.APIError](err); ok {
		code = int(refused.ErrorCode)
	}
	switch code {
	case errCodeNoResources, errCodeNoStorage, errCodeNotStored, errCodeAccountFull:
		return true
	}
	return false
}

var errNoResponders = errors.New("ledger: no stream responded to the commit")

func parseAck(m *nats.Msg) (uint64, error) {
	if m.Header.Get(headerStatus) != "" {
		return 0, errNoResponders
	}
	var ack struct {
		Seq   uint64    `json:"seq"`
		Error *apiError `json:"error"`
	}
	if err := json.Unmarshal(m.Data, &ack); err != nil {
		return 0, fmt.Errorf("ledger: malformed commit acknowledgment: %w", err)
	}
	if ack.Error != nil {
		if ack.Error.ErrCode == errCodeFenced {
			return 0, parseFencedError(ack.Error)
		}
		return 0, ack.Error
	}
	if ack.Seq == 0 {
		return 0, errors.New("ledger: commit acknowledgment has no sequence")
	}
	return ack.Seq, nil
}

// parseFencedError extracts the sequence from a description such as "wrong last sequence: 42".
func parseFencedError(e *apiError) error {
	_, number, _ := strings.Cut(e.Description, ": ")
	last, err := strconv.ParseUint(number, 10, 64)
	if err != nil {
		last = 0
	}
	return &fencedError{last}
}

func (s *natsStore) append(ctx context.Context, expected uint64, frame []byte) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	m, err := s.conn.RequestMsgWithContext(ctx, s.message(expected, frame))
	if err != nil {
		return 0, err
	}
	return parseAck(m)
}

func (s *natsStore) newest(ctx context.Context) (storedFrame, error) {
	newest, err := newestOf(ctx, s.conn, s.stream, s.subject)
	if err != nil || newest.seq > 0 {
		return newest, err
	}
	// JetStream reports a corrupt frame as not found, but still counts it for the subject.
	info, err := streamInfo(ctx, s.conn, s.stream, s.subject)
	if err == nil && len(info.Subjects) > 0 {
		err = errUnreadable
	}
	return storedFrame{}, err
}

func (s *natsStore) missing(ctx context.Context, after uint64) ([]uint64, error) {
	var wait backoff
	for {
		info, err := streamInfo(ctx, s.conn, s.stream, s.subject)
		if err == nil {
			gone := slices.DeleteFunc(info.Deleted, func(seq uint64) bool { return seq <= after })
			if after == 0 && info.First > 1 {
				gone = slices.Insert(gone, 0, info.First-1)
			}
			return gone, nil
		}
		if err := s.sleep(ctx, wait.next()); err != nil {
			return nil, err
		}
	}
}

// streamState is the subset of JetStream's stream state that this package uses.
type streamState struct {
	Messages int64             `json:"messages"` // number of frames
	Bytes    int64             `json:"bytes"`
	First    uint64            `json:"first_seq"`
	Last     uint64            `json:"last_seq"`
	Deleted  []uint64          `json:"deleted"`
	Subjects map[string]uint64 `json:"subjects"` // frames per subject
}

// streamInfo requests the stream's state from its leader, with counts for the subjects that match
// filter.
func streamInfo(ctx context.Context, conn *nats.Conn, stream, filter string) (streamState, error) {
	var info struct {
		State streamState `json:"state"`
	}
	err := jetStreamRequest(ctx, conn, "STREAM.INFO."+stream, map[string]any{"subjects_filter": filter, "deleted_details": true}, &info)
	return info.State, err
}

// jetStreamRequest sends a request to the JetStream API and decodes the reply.
func jetStreamRequest(ctx context.Context, conn *nats.Conn, verb string, body, answer any) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	data, err := json.Marshal(body)
	if err != nil {
		return err
	}
	m, err := conn.RequestWithContext(ctx, "$JS.API."+verb, data)
	if err != nil {
		return err
	}
	var failed struct {
		Error *apiError `json:"error"`
	}
	if err := json.Unmarshal(m.Data, &failed); err != nil {
		return err
	}
	if failed.Error != nil {
		return failed.Error
	}
	return json.Unmarshal(m.Data, answer)
}

// newestOf requests a subject's newest frame from the stream's leader. The sequence is 0 if there
// is no frame.
func newestOf(ctx context.Context, conn *nats.Conn, stream, subject string) (storedFrame, error) {
	var got struct {
		Message struct {
			Seq  uint64 `json:"seq"`
			Data []byte `json:"data"`
		} `json:"message"`
	}
	err := jetStreamRequest(ctx, conn, "STREAM.MSG.GET."+stream, map[string]any{"last_by_subj": subject}, &got)
	refused, ok := errors.AsType[*apiError](err)
	switch {
	case ok && refused.ErrCode == errCodeNotFound:
		return storedFrame{}, nil
	case err != nil:
		return storedFrame{}, err
	case got.Message.Seq == 0:
		return storedFrame{}, errors.New("ledger: JetStream reply has no message")
	}
	return storedFrame{got.Message.Seq, got.Message.Data}, nil
}

// OldestStored returns the stream sequence of the oldest frame that JetStream stores of the
// named ledger. It returns 0 if there is no frame or no stream.
func OldestStored(ctx context.Context, conn *nats.Conn, name string) (uint64, error) {
	var got struct {
		Message struct {
			Seq uint64 `json:"seq"`
		} `json:"message"`
	}
	service := serviceOf(name)
	err := jetStreamRequest(ctx, conn, "STREAM.MSG.GET."+StreamName(service), map[string]any{"seq": 1, "next_by_subj": Subject(service, name)}, &got)
	if e, ok := errors.AsType[*apiError](err); ok && (e.ErrCode == errCodeNotFound || e.ErrCode == int(jetstream.JSErrCodeStreamNotFound)) {
		return 0, nil
	}
	return got.Message.Seq, err
}

// read retries failed requests until ctx ends.
func (s *natsStore) read(ctx context.Context, from uint64, n int, f func(storedFrame) bool) error {
	var wait backoff
	for n > 0 {
		took, last, err := s.readSome(ctx, from, min(n, readFrames), f)
		if err == nil && (took == 0 || last == 0) {
			return nil
		}
		if took > 0 {
			from, n, wait = last+1, n-took, backoff{}
		}
		if err != nil {
			if err := s.sleep(ctx, wait.next()); err != nil {
				return err
			}
		}
	}
	return nil
}

// readSome sends one read request. It returns the number of frames received and the sequence of the
// last one, or 0 if f returned false.
func (s *natsStore) readSome(ctx context.Context, from uint64, n int, f func(storedFrame) bool) (took int, last uint64, err error) {
	select {
	case readSlots <- struct{}{}:
		defer func() { <-readSlots }()
	case <-ctx.Done():
		return 0, 0, context.Cause(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	sub, err := s.conn.SubscribeSync(s.conn.NewInbox())
	if err != nil {
		return 0, 0, err
	}
	defer func() { _ = sub.Unsubscribe() }() // fails only if the connection is closed
	_ = sub.SetPendingLimits(-1, -1)
	request := fmt.Sprintf(`{"seq":%d,"batch":%d,"max_bytes":%d,"next_by_subj":%q}`, from, n, readBytes, s.subject)
	if err := s.conn.PublishRequest("$JS.API.DIRECT.GET."+s.stream, sub.Subject, []byte(request)); err != nil {
		return 0, 0, err
	}
	for {
		m, err := sub.NextMsgWithContext(ctx)
		if err != nil {
			return took, last, err
		}
		switch status := m.Header.Get(headerStatus); {
		case status == "204" || status == "404":
			return took, last, nil
		case status != "":
			return took, last, fmt.Errorf("ledger: failed to read the log: %s %s", status, m.Header.Get("Description"))
		}
		seq, err := strconv.ParseUint(m.Header.Get(headerSequence), 10, 64)
		if err != nil {
			return took, last, err
		}
		took, last = took+1, seq
		if !f(storedFrame{seq, m.Data}) {
			return took, 0, nil
		}
	}
}

func (s *natsStore) sendHandover(ctx context.Context, dest string, batch []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	m, err := s.conn.RequestWithContext(ctx, protocol.SubjectHandover+dest, batch)
	switch {
	case errors.Is(err, nats.ErrMaxPayload):
		return nil, errTooLong
	case err != nil:
		return nil, err
	}
	return m.Data, nil
}

func (s *natsStore) sleep(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-t.C:
		return nil
	}
}

func (s *natsStore) maxFrame() int {
	return maxFrameSize(s.conn.MaxPayload())
}

// maxFrameSize returns the maximum frame size on a server whose max_payload is natsPayload.
func maxFrameSize(natsPayload int64) int { return min(maxFrame, int(natsPayload)-frameOverhead) }
