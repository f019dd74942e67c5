package natsserver

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"sync/atomic"

	"github.com/waybill-mq/waybill/internal/nats/filestore"
	"github.com/waybill-mq/waybill/pkg/x/logthrottle"
)

// logger adapts the NATS server's log to slog. Notices are logged at debug level, because the
// embedding program reports the important events. The server expects a fatal message to exit the
// process; logger records it for Start to return instead.
type logger struct {
	log       *slog.Logger
	clients   *slog.Logger      // rate-limited, for warnings and errors about one client
	onProblem func(text string) // receives the other warnings and errors, whatever the log level

	firstFatal  atomic.Pointer[string] // nil until a fatal message is logged
	writeError  atomic.Pointer[string] // nil until a stream or Raft group can no longer be written
	writeFailed chan struct{}          // closed when writeError is set

	duplicateName atomic.Bool // a cluster node with this server's name has connected
}

func newLogger(log *slog.Logger, onProblem func(text string)) *logger {
	log = cmp.Or(log, slog.New(slog.DiscardHandler))
	return &logger{log: log, clients: logthrottle.New(log), onProblem: onProblem, writeFailed: make(chan struct{})}
}

func (l *logger) Noticef(format string, v ...any) { l.Debugf(format, v...) }
func (l *logger) Tracef(format string, v ...any)  { l.Debugf(format, v...) }
func (l *logger) Warnf(format string, v ...any)   { l.report(slog.LevelWarn, format, v) }
func (l *logger) Errorf(format string, v ...any)  { l.report(slog.LevelError, format, v) }

func (l *logger) Debugf(format string, v ...any) {
	if l.log.Enabled(context.Background(), slog.LevelDebug) {
		writeLog(l.log, slog.LevelDebug, fmt.Sprintf(format, v...))
	}
}

func (l *logger) Fatalf(format string, v ...any) {
	l.report(slog.LevelError, format, v)
	l.firstFatal.CompareAndSwap(nil, new(fmt.Sprintf(format, v...)))
}

// report logs a warning or an error, and records those on which the node must act.
func (l *logger) report(level slog.Level, format string, v []any) {
	kind, text := filestore.KindOfLog(format, v...), fmt.Sprintf(format, v...)
	switch kind {
	case filestore.LogRoutine:
		writeLog(l.log, slog.LevelDebug, text)
		return
	case filestore.LogClient:
		writeLog(l.clients, level, text)
		return
	case filestore.LogUnreachablePeer:
		if level = slog.LevelWarn; v[0] == 1 { // nodes start in any order and restart one at a time
			level = slog.LevelInfo
		}
		l.log.Log(context.Background(), level, "peer is unreachable", "attempts", v[0], "error", v[1])
		return
	case filestore.LogWriteError:
		if l.writeError.CompareAndSwap(nil, &text) {
			close(l.writeFailed)
		}
	case filestore.LogDuplicateName:
		l.duplicateName.Store(true)
	case filestore.LogApplyError, filestore.LogOther:
	}
	l.onProblem(text)
	writeLog(l.log, level, text)
	if kind == filestore.LogApplyError && l.writeError.Load() != nil {
		// On a full disk, the server would skip the entry, find the gap at the next one and delete the Raft log. Ending the
		// goroutine stops the replica with its files intact, as the server does after any other write error.
		runtime.Goexit()
	}
}

func writeLog(log *slog.Logger, level slog.Level, text string) {
	log.Log(context.Background(), level, "nats-server log", "text", text)
}
