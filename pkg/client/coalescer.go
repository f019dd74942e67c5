package client

import (
	"runtime"
	"strconv"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/x/frame"
)

const (
	// minPendingToCoalesce is the number of pending publishes from which frames are used. With fewer,
	// a frame would rarely hold several publishes, and would only add latency.
	minPendingToCoalesce = 8
	// maxCoalescedSize is the size in bytes above which a publish gains nothing from a frame.
	maxCoalescedSize = frame.MaxPublishesSize / 8
	// maxSpareFrames limits the buffers that a coalescer keeps for reuse.
	maxSpareFrames = 16
)

// coalescer combines the concurrent publishes of one Publisher into frames, one NATS message per
// destination. It uses no timer: a frame holds the publishes that arrive before its goroutine runs.
// Publishes to one destination reach the connection in the order of the calls to send.
//
// A frame that cannot be sent is treated like one that was lost with the connection: the Publisher
// fails or repeats its publishes when it learns of the disconnect.
type coalescer struct {
	publish func(*nats.Msg) error
	// isWorthwhile reports whether the next publish should go into a frame. It must return false
	// while the connection is down, so that the caller receives the connection's error.
	isWorthwhile func() bool
	wake         chan struct{}

	mu     sync.Mutex
	frames map[string]*publishFrame // by destination
	spare  []*publishFrame
	lastID uint64
}

// publishFrame holds unsent publishes that have the same subject and producer.
type publishFrame struct {
	members           *frameMembers
	subject, producer string
	data              []byte
	size              int // as counted against frame.MaxPublishesSize
}

// frameMembers lists the calls of a frame, so that a refusal of the frame can be passed to them. The
// frame's reply subject names the slot of the first call, which refers to the list.
type frameMembers struct {
	id    uint64
	calls []*call
}

// framePosition records which frame carried the latest attempt of a call. It is guarded by coalescer.mu.
type framePosition struct {
	members *frameMembers // nil if the attempt was not in a frame
	reply   string        // reply subject of the attempt
}

func newCoalescer(publish func(*nats.Msg) error, isWorthwhile func() bool) *coalescer {
	return &coalescer{publish: publish, isWorthwhile: isWorthwhile, wake: make(chan struct{}, 1), frames: make(map[string]*publishFrame)}
}

// send sends msg, an attempt of c, now or in a frame. It does not retain the payload or the headers.
func (o *coalescer) send(c *call, msg *nats.Msg) error {
	requestID := strings.LastIndexByte(msg.Reply, '.')
	stamp := strings.LastIndexByte(msg.Reply[:requestID], '.')
	producer, reply := msg.Reply[:stamp], msg.Reply[stamp+1:]
	size := frame.PublishSize(msg.Reply, msg.Header, msg.Data)
	coalesce := size <= maxCoalescedSize && o.isWorthwhile()

	o.mu.Lock()
	defer o.mu.Unlock()
	f := o.frames[c.destination]
	if f != nil && (!coalesce || f.subject != msg.Subject || f.producer != producer || f.size+size > frame.MaxPublishesSize) {
		o.sendFrame(c.destination, f)
		f = nil
	}
	if !coalesce {
		c.frame = framePosition{}
		return o.publish(msg)
	}
	if f == nil {
		f = o.begin(c.destination, msg.Subject, producer)
	}
	f.data = frame.AppendPublish(f.data, reply, msg.Header, msg.Data)
	f.size += size
	f.members.calls = append(f.members.calls, c)
	c.frame = framePosition{f.members, msg.Reply}
	return nil
}

// begin starts a frame and wakes run. The caller must hold o.mu.
func (o *coalescer) begin(destination, subject, producer string) (f *publishFrame) {
	if n := len(o.spare); n > 0 {
		f, o.spare = o.spare[n-1], o.spare[:n-1]
	} else {
		f = new(publishFrame)
	}
	o.lastID++
	*f = publishFrame{members: &frameMembers{id: o.lastID}, subject: subject, producer: producer, data: f.data[:0]}
	o.frames[destination] = f
	trySignal(o.wake)
	return f
}

// sendFrame writes f to the connection. The caller must hold o.mu.
func (o *coalescer) sendFrame(destination string, f *publishFrame) {
	reply := f.producer + "." + frame.PublishesToken + strconv.FormatInt(int64(f.members.calls[0].slot), 36) + "-" + strconv.FormatUint(f.members.id, 36)
	_ = o.publish(&nats.Msg{Subject: f.subject, Reply: reply, Data: f.data}) // see the comment on coalescer
	delete(o.frames, destination)
	f.members = nil
	if len(o.spare) < maxSpareFrames {
		o.spare = append(o.spare, f)
	}
}

// run sends the frames until quit is closed.
func (o *coalescer) run(quit <-chan struct{}) {
	for {
		select {
		case <-quit:
			return
		case <-o.wake:
		}
		// The scheduler runs a woken goroutine before the other runnable ones, which may be about to publish.
		runtime.Gosched()
		o.flush()
	}
}

// flush sends all frames.
func (o *coalescer) flush() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for destination, f := range o.frames {
		o.sendFrame(destination, f)
	}
}

// repliesOf returns the reply subjects of the calls whose latest attempt was in a frame. first is the call
// in the slot that the frame's reply subject names. If the frame's first call has since been abandoned
// or repeated, repliesOf returns nothing, and the other calls remain unanswered.
func (o *coalescer) repliesOf(first *call, id uint64) (replies []string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	members := first.frame.members
	if members == nil || members.id != id {
		return nil
	}
	for _, c := range members.calls {
		if c.frame.members == members {
			replies = append(replies, c.frame.reply)
		}
	}
	return replies
}
