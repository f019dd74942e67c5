package app

import (
	"context"
	"iter"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Executions iterates over the application's executions (runs), newest first. It needs the role operator, which may be
// restricted to the application. See [client.Client.Executions].
func (a *App) Executions(ctx context.Context, filter client.ExecutionFilter) iter.Seq2[client.ExecutionStatus, error] {
	return listWith(ctx, a, func(c *client.Client) iter.Seq2[client.ExecutionStatus, error] {
		return c.Executions(ctx, a.name, filter)
	})
}

// DeadLetters is like Executions for the dead letters of the application's jobs and stages, oldest first. To select one
// queue, set the filter's Queue to QueueControl.FullName. See [client.Client.DeadLetters].
func (a *App) DeadLetters(ctx context.Context, filter client.DeadLetterFilter) iter.Seq2[client.DeadLetter, error] {
	return listWith(ctx, a, func(c *client.Client) iter.Seq2[client.DeadLetter, error] {
		return c.DeadLetters(ctx, a.name, filter)
	})
}

// listWith connects when the iteration begins.
func listWith[T any](ctx context.Context, a *App, list func(*client.Client) iter.Seq2[T, error]) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		c, err := a.Client(ctx)
		if err != nil {
			var none T
			yield(none, err)
			return
		}
		list(c)(yield)
	}
}

// QueueControl counts, pauses, resumes and purges one queue of an application. Its methods need the role operator, which
// may be restricted to the application. They create the queue of a job if no worker has done so. For a stage that has had no
// message in its execution, all but Counts return NOT_FOUND.
type QueueControl struct {
	target   *target
	fullName string
}

// Queue returns the job's queue, which it may share with other jobs.
func (j *ResultJob[A, R]) Queue() QueueControl { return j.target.app.controlJobs(j.target.queue) }

func (a *App) controlJobs(queue string) QueueControl {
	return QueueControl{target: &target{app: a, kind: kindJob, queue: queue}, fullName: scope.JobsQueue(queue)}
}

// QueueIn returns the stage's queue in one execution.
func (s *ResultStage[A, R]) QueueIn(execution string) QueueControl {
	return QueueControl{target: s.target, fullName: scope.ScopedName(execution, s.target.name)}
}

// Counts returns the numbers of the stage's messages in all executions. See QueueControl.Counts.
func (s *ResultStage[A, R]) Counts(ctx context.Context) (client.QueueCounts, error) {
	return s.QueueIn(scope.AllExecutions).Counts(ctx)
}

// FullName returns the queue's name in the mesh, such as /jobs/shop.send.
func (q QueueControl) FullName() string { return q.fullName }

// Counts returns the numbers of the queue's messages. See [client.Client.CountQueue].
func (q QueueControl) Counts(ctx context.Context) (client.QueueCounts, error) {
	return withClient(ctx, q.target.app, func(c *client.Client) (client.QueueCounts, error) { return c.CountQueue(ctx, q.fullName) })
}

// Pause stops the queue's deliveries until Resume is called. See [client.Client.PauseQueue].
func (q QueueControl) Pause(ctx context.Context) error {
	_, err := withQueues(ctx, func(c *client.Client) (struct{}, error) { return struct{}{}, c.PauseQueue(ctx, q.fullName) }, q.target)
	return err
}

// Resume restarts the queue's deliveries. See [client.Client.ResumeQueue].
func (q QueueControl) Resume(ctx context.Context) error {
	_, err := withQueues(ctx, func(c *client.Client) (struct{}, error) { return struct{}{}, c.ResumeQueue(ctx, q.fullName) }, q.target)
	return err
}

// Purge permanently deletes the queue's ready messages, and returns their number. See [client.Client.PurgeQueue].
func (q QueueControl) Purge(ctx context.Context, o client.PurgeOptions) (int64, error) {
	return withQueues(ctx, func(c *client.Client) (int64, error) { return c.PurgeQueue(ctx, q.fullName, o) }, q.target)
}
