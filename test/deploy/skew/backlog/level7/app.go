// Package level7 is the application whose unfinished work holds the state that format level 7 has added. It follows the
// rules of package backlog, except that it needs an SDK of level 7.
package level7

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/deploy/skew/backlog"
)

// Never is the cron expression of the schedules that must not tick. It matches only the first minute of a leap day.
const Never = "0 0 29 2 *"

// Ticks holds the times of day at which the schedules of the new version tick.
type Ticks struct {
	// Past lies between the deployments of the two versions, so neither version has that tick.
	Past time.Time `json:"past"`
	// Next is after the data was saved.
	Next time.Time `json:"next"`
}

// The arguments of the jobs and stages.
type (
	// Text is the argument of Note and of the on_end jobs. A broken handler of Note rejects "dead", and fails on "retried"
	// and "holder".
	Text = backlog.Text
	// Item is the argument of Pad, Count, Sort and Rank.
	Item struct {
		N       int    `json:"n"`
		Account string `json:"account,omitzero"`
		Region  string `json:"region,omitzero"`
	}
	// Wait is the argument of Ask and Turn. Ask emits the wait Copies times, or once. Turn repeats it until no turn is left.
	Wait struct {
		Names   []string `json:"names"`
		Peek    bool     `json:"peek,omitzero"`
		Copies  int      `json:"copies,omitzero"`
		Turns   int      `json:"turns,omitzero"` // after the first
		Padding string   `json:"padding,omitzero"`
	}
)

// App declares the jobs, stages and schedules of one version, and has a handler for each job and stage.
type App struct {
	backlog.Base

	Note  *app.ResultJob[Text, string]
	Pad   *app.ResultJob[Item, string] // returns Padded(N)
	Sort  *app.Job[Item]               // FIFO for each account, or in the new version for each region
	Rank  *app.Job[Item]               // N is the priority in the new version
	Ended *app.Job[app.Ended[Text]]
	Count *app.Stage[Item]
	Ask   *app.ResultStage[Wait, string] // returns its execution's id
	Turn  *app.JoinStage[Wait, int, struct{}]
	Leak  *app.Stage[struct{}] // passes its context to the filler
	Hang  *app.Stage[struct{}] // ignores its cancellation

	isBroken bool
	leaked   chan context.Context
	exit     <-chan struct{} // ends Hang
	mu       sync.Mutex
	turns    map[string]int // the number of calls of a handler whose order matters
}

// NewOld returns the version of the application that was deployed first. See backlog.NewBase for the arguments.
func NewOld(url, nkey string) *App {
	a := newApp(url, nkey, "account")
	a.Note.Schedule(app.Cron{Name: "changed", Expression: Never}, Text{Text: "changed"})
	a.Note.Schedule(app.Cron{Name: "dropped", Expression: Never}, Text{Text: "dropped"})
	return a
}

// New returns the version that has replaced that of NewOld. It has other queue options and schedules.
func New(url, nkey string, ticks Ticks) *App {
	a := newApp(url, nkey, "region", client.PriorityField("n"))
	a.Note.Schedule(app.Cron{Name: "changed", Expression: Daily(ticks.Past)}, Text{Text: "changed"})
	a.Note.Schedule(app.Cron{Name: "paused", Expression: Daily(ticks.Next)}, Text{Text: "paused"})
	a.Note.Schedule(app.Cron{Name: "job", Expression: Daily(ticks.Next)}, Text{Text: "tick"}, tenant("cron"), a.onEnd("job's tick"))
	a.Count.Schedule(app.Cron{Name: "run", Expression: Daily(ticks.Next)}, Item{N: 7}, tenant("cron"), a.onEnd("run's tick"))
	return a
}

func newApp(url, nkey, sortField string, rankOptions ...client.QueueOption) *App {
	base := backlog.NewBase("seven", url, nkey)
	keepResults := client.ResultTTL(24 * time.Hour)
	a := &App{
		Base:   base,
		Note:   app.NewResultJob[Text, string](base.App, "note", keepResults, client.Backoff(backlog.Later)),
		Pad:    app.NewResultJob[Item, string](base.App, "pad", keepResults),
		Sort:   app.NewJob[Item](base.App, "sort", client.FIFO(), client.GroupField(sortField)),
		Rank:   app.NewJob[Item](base.App, "rank", append(rankOptions, client.MaxPriority(9), client.QueueConcurrency(1))...),
		Ended:  app.NewJob[app.Ended[Text]](base.App, "ended"),
		Count:  app.NewStage[Item](base.App, "count", client.QueueConcurrency(4), client.RunConcurrency(2)),
		Ask:    app.NewResultStage[Wait, string](base.App, "ask"),
		Turn:   app.NewJoinStage[Wait, int, struct{}](base.App, "turn"),
		Leak:   app.NewStage[struct{}](base.App, "leak"),
		Hang:   app.NewStage[struct{}](base.App, "hang", client.Timeout(backlog.Later)),
		leaked: make(chan context.Context, 1),
		turns:  make(map[string]int),
	}
	a.Note.Work(a.note)
	a.Pad.Work(a.pad)
	a.Sort.Work(a.ordered("sort"))
	a.Rank.Work(a.ordered("rank"))
	a.Ended.Work(a.ended)
	a.Count.Work(a.count)
	a.Ask.Work(a.ask)
	a.Turn.Work(a.turn)
	a.Leak.Work(a.leak)
	a.Hang.Work(a.hang)
	return a
}

// Daily returns the cron expression that ticks at the time of day of t, which must be in UTC.
func Daily(t time.Time) string {
	return fmt.Sprintf("%d %d %d * * *", t.Second(), t.Minute(), t.Hour())
}

// Padded returns a text of about 4 KiB that starts with n.
func Padded(n int) string { return fmt.Sprint(n, strings.Repeat(".", 4<<10)) }

func tenant(name string) app.Labels { return app.Labels{"tenant": name} }

func (a *App) onEnd(text string) app.EndOption { return app.OnEndWith(a.Ended, Text{Text: text}) }

var errBroken = errors.New("the handler is broken")

const uniqueKey = "key"

func (a *App) note(ctx context.Context, in Text) (string, error) {
	a.reportf(ctx, "note %s, attempt %d", in.Text, app.Delivery(ctx).Attempt)
	switch {
	case a.isBroken && in.Text == "dead":
		return "", client.Reject(errBroken)
	case a.isBroken && in.Text == "retried":
		return "", errBroken
	case a.isBroken && in.Text == "holder": // a job becomes a successor only while the holder of its key is running
		_, err := a.Note.Enqueue(ctx, Text{Text: "successor"}, client.UniqueKey(uniqueKey))
		return "", errors.Join(errBroken, err)
	}
	return strings.ToUpper(in.Text), nil
}

func (a *App) pad(ctx context.Context, in Item) (string, error) {
	a.reportf(ctx, "pad %d", in.N)
	return Padded(in.N), nil
}

// ordered returns a handler that numbers its calls.
func (a *App) ordered(name string) func(context.Context, Item) error {
	return func(ctx context.Context, in Item) error {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.turns[name]++
		d := app.Delivery(ctx)
		a.reportf(ctx, "%s call %d: %d, group %q", name, a.turns[name], in.N, d.Group)
		return nil
	}
}

func (a *App) ended(ctx context.Context, end app.Ended[Text]) error {
	a.reportf(ctx, "ending %d of %s is %s", end.Sequence, end.Args.Text, end.Outcome)
	return nil
}

func (a *App) count(ctx context.Context, in Item) error {
	a.reportf(ctx, "count %d", in.N)
	return nil
}

func (a *App) ask(ctx context.Context, in Wait) (_ string, err error) {
	a.reportf(ctx, "ask")
	in.Padding = ""
	for range max(in.Copies, 1) {
		err = errors.Join(err, a.await(ctx, in))
	}
	return app.Delivery(ctx).Execution, err
}

// turn sets the state value to its signal's value.
func (a *App) turn(ctx context.Context, in Wait, signal app.Results[int]) (none struct{}, _ error) {
	for value, err := range signal.All(ctx) {
		a.reportf(ctx, "%s is %d, %d turns left", signal.Signal, value, in.Turns)
		if err := errors.Join(err, app.SetState(ctx, value)); err != nil {
			return none, err
		}
	}
	if in.Turns == 0 {
		return none, nil
	}
	in.Turns--
	return none, a.await(ctx, in)
}

func (a *App) await(ctx context.Context, w Wait) error {
	return a.Turn.EmitOn(ctx, client.Signal{Name: w.Names[0], Peek: w.Peek}.Or(w.Names[1:]...), w)
}

func (a *App) leak(ctx context.Context, _ struct{}) error {
	a.leaked <- ctx
	return nil
}

func (a *App) hang(ctx context.Context, _ struct{}) error {
	a.reportf(ctx, "hang")
	if a.isBroken {
		<-a.exit
	}
	return nil
}

// reportf describes a call in Calls, with the execution, the labels and the correlation id that its message has.
func (a *App) reportf(ctx context.Context, format string, args ...any) {
	d, call := app.Delivery(ctx), fmt.Sprintf(format, args...)
	if d.Execution != "" {
		call = d.Execution + ": " + call
	}
	if labels := d.Labels(); len(labels) > 0 {
		call += ", " + protocol.Labels(labels).String()
	}
	if id := d.Header(protocol.HeaderCorrelation); id != "" {
		call += ", correlation " + id
	}
	a.Calls <- call
}
