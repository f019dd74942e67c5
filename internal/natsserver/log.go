package natsserver

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
)

// logger adapts the NATS server's log to slog. Notices are logged at debug level, because the
// embedding program reports the important events. The server expects a fatal message to exit the
// process; logger records it for Start to return instead.
type logger struct {
	log *slog.Logger

	mu         sync.Mutex
	firstFatal string

	unwritable atomic.Bool // a stream can no longer be written
}

// writeErrorMarker appears in the message that the server logs when it cannot write a stream's
// file, for example on a full disk. The server keeps running, but the stream rejects writes until a
// restart.
const writeErrorMarker = "critical write error"

func newLogger(log *slog.Logger) *logger {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	return &logger{log: log}
}

func (l *logger) Noticef(format string, v ...any) { l.logf(slog.LevelDebug, format, v) }
func (l *logger) Debugf(format string, v ...any)  { l.logf(slog.LevelDebug, format, v) }
func (l *logger) Tracef(format string, v ...any)  { l.logf(slog.LevelDebug, format, v) }
func (l *logger) Warnf(format string, v ...any)   { l.logf(slog.LevelWarn, format, v) }

func (l *logger) Errorf(format string, v ...any) {
	if strings.Contains(format, writeErrorMarker) {
		l.unwritable.Store(true)
	}
	l.logf(slog.LevelError, format, v)
}

func (l *logger) Fatalf(format string, v ...any) {
	l.logf(slog.LevelError, format, v)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.firstFatal == "" {
		l.firstFatal = fmt.Sprintf(format, v...)
	}
}

func (l *logger) logf(level slog.Level, format string, v []any) {
	if l.log.Enabled(context.Background(), level) {
		l.log.Log(context.Background(), level, "nats-server log", "text", fmt.Sprintf(format, v...))
	}
}

// fatal returns the first fatal message, or "" if there was none.
func (l *logger) fatal() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.firstFatal
}
