package app

import (
	"cmp"
	"context"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Queue is a queue that several jobs of an application share, with its options.
type Queue struct {
	QueueControl

	app  *App
	name string
}

// Queue declares a shared queue, which is APPLICATION.NAME in the mesh. Its options, such as the timeout and the limits,
// cover all of its jobs. A further call with the name must have the same options or none. A job with its own queue
// cannot have the name.
func (a *App) Queue(name string, opts ...client.QueueOption) *Queue {
	q := &Queue{QueueControl: a.controlJobs(a.qualify(name)), app: a, name: a.qualify(name)}
	a.catalog.report("the queue "+q.name, cmp.Or(scope.CheckQueue(q.name), a.catalog.addQueue(q.name, true, opts)))
	return q
}

// JobOwner is an *App, which gives each job its own queue, or a *Queue, which its jobs share.
type JobOwner interface {
	// newJob returns a job with its queue, and the result of checking that queue.
	newJob(name string, opts []client.QueueOption) (*target, error)
}

func (a *App) newJob(name string, opts []client.QueueOption) (*target, error) {
	t := &target{app: a, kind: kindJob, name: a.qualify(name), queue: a.qualify(name)}
	return t, cmp.Or(scope.CheckQueue(t.queue), a.catalog.addQueue(t.queue, false, opts))
}

func (q *Queue) newJob(name string, opts []client.QueueOption) (*target, error) {
	t := &target{app: q.app, kind: kindJob, name: q.app.qualify(name), queue: q.name}
	if len(opts) > 0 {
		return t, invalidf("it has queue options, but shares the queue %s: pass the options to App.Queue, or pass the App for a queue of its own", q.name)
	}
	return t, nil
}

// Job is a background call with arguments of type A. It has the methods of ResultJob, but its handler has no result.
type Job[A any] struct{ *ResultJob[A, NoResult] }

// NewJob declares a job, whose function id in the mesh is APPLICATION.NAME. A must be a struct or map. If owner is an
// App, the job has its own queue with that name and with opts. If owner is a Queue, opts must be empty.
//
// The newest options among the live workers apply, unless an operator has overridden them. An omitted option has its
// default. A producer's options apply only if the queue does not exist yet.
func NewJob[A any](owner JobOwner, name string, opts ...client.QueueOption) *Job[A] {
	return &Job[A]{NewResultJob[A, NoResult](owner, name, opts...)}
}

// Work sets the handler with which App.Run serves the job, and replaces any previous one. It panics during Run.
func (j *Job[A]) Work(f func(context.Context, A) error, opts ...WorkOption) {
	setHandler(j.target, withNoResult(f), opts)
}

// ResultJob is a background call with arguments of type A and a result of type R.
type ResultJob[A, R any] struct{ target *target }

// NewResultJob is like NewJob for a job with a result. The queue needs a client.ResultTTL to keep the result.
func NewResultJob[A, R any](owner JobOwner, name string, opts ...client.QueueOption) *ResultJob[A, R] {
	t, err := owner.newJob(name, opts)
	declare[A](t, cmp.Or(scope.CheckFunction(t.name), err))
	return &ResultJob[A, R]{t}
}

// Work sets the handler with which App.Run serves the job, and replaces any previous one. It panics during Run.
func (j *ResultJob[A, R]) Work(f func(context.Context, A) (R, error), opts ...WorkOption) {
	setHandler(j.target, withResult(f), opts)
}

// Enqueue returns once the job is stored. It creates the queue if no worker has done so. It returns INVALID_ARGS if
// args are invalid or would not arrive unchanged, and the errors of [client.Client.Publish].
func (j *ResultJob[A, R]) Enqueue(ctx context.Context, args A, opts ...client.PublishOption) (*Handle[R], error) {
	return enqueue[R](ctx, j.target, "", args, opts)
}

// EnqueueTx inserts the job in a database transaction, without connecting to the mesh. The handle's ID is empty if the
// job may be dropped as a duplicate. See [client.PublishTx].
func (j *ResultJob[A, R]) EnqueueTx(ctx context.Context, tx Transaction, args A, opts ...client.PublishOption) (*Handle[R], error) {
	return enqueueTx[R](ctx, tx, j.target, "", args, opts)
}

// Message returns the job as a message for [client.Client.PublishMany], which does not create the queue. It stores
// large arguments in App.Blobs.
func (j *ResultJob[A, R]) Message(ctx context.Context, args A, opts ...client.PublishOption) (client.Message, error) {
	return newMessage(ctx, j.target, "", args, opts)
}

func (j *ResultJob[A, R]) targetFor(A) *target { return j.target }

// Handle returns the handle with this Handle.ID. Its methods return INVALID_ARGS if id is malformed.
func (j *ResultJob[A, R]) Handle(id string) *Handle[R] { return &Handle[R]{ID: id, target: j.target} }
