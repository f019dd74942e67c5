package cli

import (
	"context"
	"sync"
	"time"

	"github.com/jedib0t/go-pretty/v6/progress"

	"github.com/waybill-mq/waybill/internal/mesh"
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

// showProgress renders a progress bar until ctx is done.
func (a *app) showProgress(ctx context.Context, activity string, total int64, left func(ctx context.Context) (int64, error)) {
	if !mesh.Sleep(ctx, progressAfter) {
		return
	}
	bar := &progress.Tracker{Message: activity, Total: total}
	w := progress.NewWriter()
	w.SetOutputWriter(a.stderr)
	w.SetUpdateFrequency(progressEvery)
	w.SetTrackerLength(30)
	w.Style().Visibility.TrackerOverall = false
	w.AppendTracker(bar)
	var rendering sync.WaitGroup
	rendering.Go(w.Render)
	for mesh.Sleep(ctx, progressEvery) {
		if n, err := left(ctx); err == nil {
			bar.SetValue(max(total-n, 0))
		}
	}
	bar.MarkAsDone()
	w.Stop()
	rendering.Wait()
}
