package router

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// slot is the place of one lane in this router, whether it owns it or not.
type slot struct {
	name    string
	index   int
	current atomic.Pointer[openShard]

	passed passed
}

// openShard is a lane this router owns.
type openShard struct {
	at          *slot
	s           *Service
	shard       *shard
	running     *ledger.Running[event]
	opened      chan struct{} // closed when running is there, or never will be
	subs        []*mesh.Subscription
	publishSubs []*mesh.Subscription // the subset of subs that receives publishes
}

// What others send to a lane's owner, in protocol.SubjectLane.
const (
	verbQueue   = "pub"   // followed by the execution and the route
	verbTopic   = "topic" // followed by the topic
	verbJob     = "job"   // followed by the named queue
	verbEnqueue = "enqueue"
	verbData    = "data"
	verbFollow  = "follow"
)

// subject is what the lane's owner takes, up to what follows the verb.
func (at *slot) subject(verb string) string { return protocol.SubjectLane + at.name + "." + verb }

// send gives the lane an event; false if it is not open here.
func (at *slot) send(e event) bool {
	if at == nil {
		return false
	}
	o := at.current.Load()
	return o != nil && o.running.Send(e)
}

// slots are the lanes there are, none before the first is opened: their number
// is settled by the first router that ever started.
func (s *Service) slots() []*slot {
	if all := s.places.Load(); all != nil {
		return *all
	}
	return nil
}

func (s *Service) shardInfo(context.Context, protocol.Empty) (protocol.ShardInfo, error) {
	return protocol.ShardInfo{Shards: len(s.slots()), TimeMs: time.Now().UnixMilli()}, nil
}

// makeSlots makes the places of all lanes, once.
func (s *Service) makeSlots(n int) {
	all := make([]*slot, n)
	for i := range all {
		all[i] = &slot{name: ledger.Name(serviceName, i), index: i}
	}
	s.places.CompareAndSwap(nil, &all)
}

// slot is the lane of that name, nil if there is none.
func (s *Service) slot(name string) *slot {
	for _, at := range s.slots() {
		if at.name == name {
			return at
		}
	}
	return nil
}

// eachShard has every lane that is open here do f.
func (s *Service) eachShard(f func(l *shard)) {
	for _, at := range s.slots() {
		at.send(call(f))
	}
}

// openShard takes a lane over: the keeper asks for it.
func (s *Service) openShard(ctx context.Context, name string) (ledger.Handle, error) {
	s.makeSlots(s.keeper.Total())
	at := s.slot(name)
	if at == nil {
		return nil, errors.New("there is no lane " + name)
	}
	s.storage.prime(ctx)
	o := &openShard{at: at, s: s, shard: newShard(s, at), opened: make(chan struct{})}
	if err := o.open(ctx); err != nil {
		return nil, err
	}
	at.current.Store(o)
	at.send(call(func(l *shard) { l.place(s.placed()) })) // it may have changed meanwhile
	s.definitions.attach(at)
	s.directory.attach(at)
	s.shards.Go(o.close)
	return o, nil
}

// open opens the ledger. Outcomes are listened to before: those that arrive
// while it is replayed are for this owner already.
func (o *openShard) open(ctx context.Context) error {
	opened := sync.OnceFunc(func() { close(o.opened) })
	defer opened()
	err := o.listen("outcome-", o.shard.reply+"*", o.outcome)
	if err != nil {
		return err
	}
	o.running, err = ledger.Open[event](ctx, ledger.Options{
		Conn: o.s.logs, Stream: ledger.StreamOf(serviceName), Name: o.at.name, Owner: o.s.o.Instance,
		Bodies: o.s.bodies, Reporter: o.s.loads, Throttle: o.s.keeper.Throttle(), AcceptLoss: o.s.o.AcceptLoss, Logger: o.s.log,
	}, o.shard)
	opened()
	if err != nil {
		o.drain(ctx)
		return err
	}
	queues, topics := o.s.queueIngress(o.at.subject(verbQueue)+".", false), o.s.topicIngress(o.at.subject(verbTopic)+".", false)
	jobs := o.s.jobIngress(o.at.subject(verbJob)+".", false)
	err = errors.Join(
		o.listenAsOwner("publish-", queues.prefix+">", queues.publish),
		o.listenAsOwner("topic-", topics.prefix+">", topics.publish),
		o.listenAsOwner("job-", jobs.prefix+">", jobs.publish),
		o.listenAsOwner("enqueue-", o.at.subject(verbEnqueue), o.s.enqueueIngress(false).call),
		o.listenAsOwner("data-", o.at.subject(verbData), o.s.dataIngress(false).call),
		o.listenStamped("shard-queue-", protocol.SubjectPublishQueue, o.s.queueIngress),
		o.listenStamped("shard-topic-", protocol.SubjectPublishTopic, o.s.topicIngress),
		o.listenStamped("shard-job-", protocol.SubjectPublishJob, o.s.jobIngress),
		o.listen("follow-", o.at.subject(verbFollow), o.follow),
		serve(o, protocol.VerbConfigure, o.configure),
		o.listen("owner-", o.at.subject(askOwner), o.isOwned), // after the others: who is told of the owner may ask it
	)
	if err != nil {
		o.drain(ctx)
		return errors.Join(err, o.running.Stop(ctx))
	}
	o.s.bereave(o.at)
	o.at.passed.owned()
	err = errors.Join(
		serve(o, protocol.VerbClose, o.tell),
		serve(o, protocol.VerbForget, o.forgetQueue),
		serve(o, protocol.VerbDefine, o.define),
		serve(o, protocol.VerbGrant, o.grant),
		serve(o, protocol.VerbAudit, o.audit),
		serve(o, protocol.VerbAcceptLoss, o.acceptLoss),
		serve(o, protocol.VerbEntry, o.entry),
		o.serveLetters(),
		serveRevalidation(o),
	)
	if err != nil {
		o.drain(ctx)
		return errors.Join(err, o.running.Stop(ctx))
	}
	return nil
}

// serve answers what is asked of the lane's owner.
func serve[Q, R any](o *openShard, verb string, h func(context.Context, Q) (R, error)) error {
	sub, err := mesh.Serve(o.s.mesh, verb+"-"+o.at.name, o.at.subject(verb), h)
	if err == nil {
		o.subs = append(o.subs, sub)
	}
	return err
}

// ask has f look something up in the lane.
func ask[R any](ctx context.Context, o *openShard, f func(l *shard) R) (R, error) {
	var none R
	answers := make(chan R, 1)
	if !o.running.Send(call(func(l *shard) { answers <- f(l) })) {
		return none, errMoving
	}
	select {
	case r := <-answers:
		return r, nil
	case <-o.running.Done():
		return none, errMoving
	case <-ctx.Done():
		return none, ctx.Err()
	}
}

func (o *openShard) outcome(m *nats.Msg) {
	<-o.opened
	if o.running != nil {
		o.running.Send((*outcome)(m))
	}
}

// listen subscribes for the lane. Neither of its subjects is shared: a lane
// has one owner, and NATS reports "no responders" only to a subscription of
// its own.
func (o *openShard) listen(name, subject string, h nats.MsgHandler) error {
	sub, err := o.s.mesh.Raw(name+o.at.name, subject, "", h)
	if err == nil {
		o.subs = append(o.subs, sub)
	}
	return err
}

// listenAsOwner subscribes to publishes addressed to the shard's owner. Without the
// lease it drops them and does not reply: the new owner may have received and
// stored the same publishes, so "not stored" could be false.
func (o *openShard) listenAsOwner(name, subject string, h nats.MsgHandler) error {
	var gate leaseGate
	err := o.listen(name, subject, func(m *nats.Msg) {
		if o.awaitLease(&gate) {
			h(m)
		} else {
			o.s.refused.Add(1)
		}
	})
	if err == nil {
		o.publishSubs = append(o.publishSubs, o.subs[len(o.subs)-1])
	}
	return err
}

// listenStamped serves the shard subject that corresponds to a plain publish subject.
func (o *openShard) listenStamped(name, plain string, newIngress func(prefix string, passOn bool) *ingress) error {
	in := newIngress(protocol.ShardSubject(o.at.index, plain), false)
	return o.listenAsOwner(name, in.prefix+">", func(m *nats.Msg) { in.publishStamped(o, m) })
}

// awaitLease reports whether this router may reply to a publish for the shard. Full
// storage also blocks lease renewal, and the producer needs to see that error.
func (o *openShard) awaitLease(gate *leaseGate) bool {
	return o.running.Full() || gate.wait(func() ledger.LeaseState { return o.s.keeper.LeaseState(o.at.name) })
}

// drainPublishes ends the publish subscriptions while the ledger is still open, so
// that buffered publishes get a reply and none also reaches the next owner.
func (o *openShard) drainPublishes(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	if err := mesh.DrainAll(ctx, o.publishSubs); err != nil {
		o.s.log.Debug("failed to drain publish subscriptions", "shard", o.at.name, "error", err)
	}
}

// close withdraws the lane once its ledger has closed, by whatever cause.
func (o *openShard) close() {
	<-o.running.Done()
	o.at.current.CompareAndSwap(o, nil)
	o.s.directory.detach(o.at)
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	o.drain(ctx)
}

func (o *openShard) drain(ctx context.Context) {
	for _, sub := range o.subs {
		if err := sub.Drain(ctx); err != nil {
			o.s.log.Debug("a lane's subscription did not end", "lane", o.at.name, "error", err)
		}
	}
}

// Stop commits what is staged and gives the lane away. Deliveries in workers'
// hands go on: their outcomes are for whoever owns the lane then. None is still
// on its way out of here when the next owner asks the workers what they hold.
func (o *openShard) Stop(ctx context.Context) error {
	o.drainPublishes(ctx)
	if o.s.hasBrokers() && o.s.logs.IsConnected() {
		o.running.Send(call(func(l *shard) { l.accounts.stopping = true }))
	}
	err := o.running.Stop(ctx)
	if !o.s.bulk.IsConnected() {
		return err
	}
	return errors.Join(err, o.s.mesh.Flush(ctx))
}

// Forward writes forward what lies below a sequence of the log.
func (o *openShard) Forward(target uint64) { o.running.Forward(target) }

// Done is closed when the lane has closed.
func (o *openShard) Done() <-chan struct{} { return o.running.Done() }

// Err is why it closed.
func (o *openShard) Err() error { return o.running.Err() }

// CommitErr returns the reason that the shard cannot commit, or nil.
func (o *openShard) CommitErr() error { return o.running.CommitErr() }
