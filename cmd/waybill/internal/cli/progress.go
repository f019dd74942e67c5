package cli

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
)

const (
	// longTimeout limits bulk operations.
	longTimeout = 10 * time.Minute
	// progressAfter is how long an operation runs before its progress bar appears.
	progressAfter = 500 * time.Millisecond
	progressEvery = 250 * time.Millisecond
)

// withProgress calls do and shows a progress bar if stderr is a terminal and --json is not set.
// left returns the number of remaining items; if it is nil, no bar is shown.
func (a *app) withProgress(activity string, left func(ctx context.Context) (int64, error), do func() error) error {
	if left == nil || !isTerminal(a.stderr) || a.flags.JSON {
		return do()
	}
	total, err := left(a.ctx)
	if err != nil || total == 0 {
		return do()
	}
	ctx, done := context.WithCancel(a.ctx)
	var showing sync.WaitGroup
	showing.Go(func() { a.showProgress(ctx, activity, total, left) })
	err = do()
	done()
	showing.Wait()
	return err
}

// showProgress redraws a progress bar until ctx is done.
func (a *app) showProgress(ctx context.Context, activity string, total int64, left func(ctx context.Context) (int64, error)) {
	line := progressLine{a: a, began: time.Now()}
	defer line.clear()
	for wait := progressAfter; mesh.Sleep(ctx, wait); wait = progressEvery {
		if n, err := left(ctx); err == nil {
			line.draw(activity+" ", &wire.Task{Done: max(total-n, 0), Total: total})
		}
	}
}

// progressLine shows the progress of a bulk operation on stderr, in one line that it redraws.
type progressLine struct {
	a      *app
	began  time.Time
	first  int64  // Task.Done at began
	reason string // the last one printed
	// announced is set once the task ID was printed, and drawn while the line is on the screen.
	announced, drawn bool
}

func (p *progressLine) update(t *wire.Task, reason string) {
	if t.State != wire.TaskRunning {
		return
	}
	if reason != p.reason && reason != "" {
		p.clear()
		p.a.hintf("task %s: %s", t.ID, reason)
	}
	p.reason = reason
	if !isTerminal(p.a.stderr) || p.a.flags.JSON || time.Since(p.began) < progressAfter {
		return
	}
	if !p.announced {
		p.a.hintf("task %s is running; Ctrl-C leaves it running in the mesh", t.ID)
	}
	p.announced = true
	p.draw("", t)
}

// draw replaces the line with prefix and the progress of t.
func (p *progressLine) draw(prefix string, t *wire.Task) {
	const maxColumns = 79 // a line that wraps cannot be cleared
	p.clear()
	p.drawn = true
	rate := float64(t.Done-p.first) / time.Since(p.began).Seconds()
	_, _ = fmt.Fprint(p.a.stderr, abbreviate(prefix+progressText(t, rate), maxColumns))
}

func (p *progressLine) clear() {
	if p.drawn {
		_, _ = fmt.Fprint(unfiltered(p.a.stderr), "\r\x1b[K")
	}
	p.drawn = false
}

// progressText describes the progress of t, which processes rate messages per second.
func progressText(t *wire.Task, rate float64) string {
	const width = 16
	done := min(t.Done+t.Unconfirmed, t.Total)
	filled := int(done * width / max(t.Total, 1))
	text := fmt.Sprintf("[%s%s] %v/%v", strings.Repeat("#", filled), strings.Repeat(".", width-filled), count(done), count(t.Total))
	if rate > 0 {
		left := time.Duration(float64(t.Total-done) / rate * float64(time.Second))
		text += "  " + strconv.FormatFloat(rate, 'f', 1, 64) + "/s  " + approximateDuration(left) + " left"
	}
	if t.FailedAgain > 0 {
		text += fmt.Sprintf("  %v failed again", count(t.FailedAgain))
	}
	return text
}
