// Package stopsignal interprets SIGINT and SIGTERM for a program that stops gracefully.
//
// One request to stop often arrives twice: a terminal or a service manager signals every process, and a launcher such as
// a shell script forwards its own copy. SIGTERM therefore never aborts a stop, and SIGINT does so only after RepeatWindow.
package stopsignal

import (
	"context"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"
)

const (
	// RepeatWindow is the time after the first signal in which a SIGINT counts as a copy of it.
	RepeatWindow = time.Second
	// AbortCode is the exit code of an aborted program. A shell reports the same code for SIGINT.
	AbortCode = 128 + int(syscall.SIGINT)
)

// NotifyContext returns a context that the first SIGINT or SIGTERM cancels. It calls abort for each SIGINT that arrives at
// least RepeatWindow after the first signal, and ignores all other signals.
//
// Call stop once, when the graceful stop is complete. It restores the default effect of the signals, but not before
// RepeatWindow has passed, so that a forwarded copy cannot kill the program while it flushes its files.
func NotifyContext(parent context.Context, abort func()) (_ context.Context, stop func()) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	return watch(parent, signals, abort, func() { signal.Stop(signals) })
}

// Exit ends the process with AbortCode. It is the usual argument of NotifyContext.
func Exit() { os.Exit(AbortCode) }

func watch(parent context.Context, signals <-chan os.Signal, abort, unregister func()) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(parent)
	done := make(chan struct{})
	var windowEnd time.Time // zero before the first signal
	var watching sync.WaitGroup
	watching.Go(func() {
		for {
			select {
			case <-done:
				return
			case s := <-signals:
				if windowEnd.IsZero() {
					windowEnd = time.Now().Add(RepeatWindow)
					cancel()
				} else if s == os.Interrupt && !time.Now().Before(windowEnd) {
					abort()
				}
			}
		}
	})
	return ctx, func() {
		close(done)
		watching.Wait()
		cancel()
		if remaining := time.Until(windowEnd); remaining > 0 {
			time.AfterFunc(remaining, unregister)
		} else {
			unregister()
		}
	}
}
