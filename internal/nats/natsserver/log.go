package natsserver

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/nats-io/nats-server/v2/server"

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

// writeErrorMarker appears, in either case, in the message that the server logs when it cannot write a file of a stream
// or Raft group. The server keeps running, but that stream or group rejects writes until a restart.
const writeErrorMarker = "critical write error"

// applyErrorFormat begins the message that the server logs, on the goroutine of a replica, when it cannot apply an entry
// of the Raft log.
const applyErrorFormat = "Error applying stream entries"

// duplicateNameFormat is the message that the server logs when a node with its own name connects.
const duplicateNameFormat = "Remote server has a duplicate name"

// routeErrorFormat begins the message that the server logs when it cannot reach a peer. Its first
// argument is the number of the attempt.
const routeErrorFormat = "Error trying to connect to route"

// newReplicaFormat begins the warning that the server logs when it copies a stream to a new replica,
// as it does after every restore and node replacement.
const newReplicaFormat = "Catchup for stream '%s > %s' resetting first sequence"

// healthCheckMarker appears, in either case, in the warnings about a lagging replica that a health check causes.
const healthCheckMarker = "health check"

// clientMarker appears in every message about one client, which can cause such messages at will.
// The server even includes the client's name and input in the format string.
const clientMarker = " - cid:"

// routeMarker appears in every message about one route.
const routeMarker = " - rid:"

// routineWarnings are the prefixes of warnings that a cluster node logs at a normal start or stop.
var routineWarnings = []string{
	"Plaintext passwords detected", // the random password from addSystemUser
	"Waiting for routing to be established",
	"JetStream has not established contact with a meta leader",
	"Metalayer blocking snapshot",
}

func newLogger(log *slog.Logger, onProblem func(text string)) *logger {
	log = cmp.Or(log, slog.New(slog.DiscardHandler))
	return &logger{log: log, clients: logthrottle.New(log), onProblem: onProblem, writeFailed: make(chan struct{})}
}

func (l *logger) Noticef(format string, v ...any) { l.logf(slog.LevelDebug, format, v) }
func (l *logger) Debugf(format string, v ...any)  { l.logf(slog.LevelDebug, format, v) }
func (l *logger) Tracef(format string, v ...any)  { l.logf(slog.LevelDebug, format, v) }
func (l *logger) Warnf(format string, v ...any)   { l.logf(slog.LevelWarn, format, v) }

func (l *logger) Errorf(format string, v ...any) {
	// Nodes start in any order and restart one at a time, so only a lasting failure is a warning.
	if strings.HasPrefix(format, routeErrorFormat) && len(v) == 2 {
		level := slog.LevelWarn
		if v[0] == 1 {
			level = slog.LevelInfo
		}
		l.log.Log(context.Background(), level, "peer is unreachable", "attempts", v[0], "error", v[1])
		return
	}
	if strings.Contains(strings.ToLower(format), writeErrorMarker) && !strings.Contains(format, clientMarker) &&
		l.writeError.CompareAndSwap(nil, new(fmt.Sprintf(format, v...))) {
		close(l.writeFailed)
	}
	if strings.Contains(format, duplicateNameFormat) && !strings.Contains(format, clientMarker) {
		l.duplicateName.Store(true)
	}
	l.logf(slog.LevelError, format, v)
	if strings.HasPrefix(format, applyErrorFormat) && l.writeError.Load() != nil && !strings.Contains(format, clientMarker) {
		// On a full disk, the server would skip the entry, find the gap at the next one and delete the Raft log. Ending the
		// goroutine stops the replica with its files intact, as the server does after any other write error.
		runtime.Goexit()
	}
}

func (l *logger) Fatalf(format string, v ...any) {
	l.logf(slog.LevelError, format, v)
	text := fmt.Sprintf(format, v...)
	l.firstFatal.CompareAndSwap(nil, &text)
}

func (l *logger) logf(level slog.Level, format string, v []any) {
	if level < slog.LevelWarn && !l.log.Enabled(context.Background(), level) {
		return
	}
	log, text := l.log, fmt.Sprintf(format, v...)
	if strings.HasPrefix(format, newReplicaFormat) || strings.Contains(strings.ToLower(text), healthCheckMarker) ||
		slices.ContainsFunc(routineWarnings, func(prefix string) bool { return strings.HasPrefix(text, prefix) }) {
		level = slog.LevelDebug
	}
	if strings.Contains(text, routeMarker) && strings.Contains(text, server.ErrAuthentication.Error()) {
		level = slog.LevelDebug // routeGuard logs the refusals that matter, with their cause
	}
	if level >= slog.LevelWarn && strings.Contains(text, clientMarker) {
		log = l.clients
		if strings.Contains(text, server.ErrAuthentication.Error()) {
			level = slog.LevelDebug // package natslogin logs refused logins, with their cause
		}
	} else if level >= slog.LevelWarn {
		l.onProblem(text)
	}
	log.Log(context.Background(), level, "nats-server log", "text", text)
}
