//go:build !no_pulsar

package pulsar

import (
	"fmt"
	"log/slog"
	"maps"

	"github.com/apache/pulsar-client-go/pulsar/log"
)

// clientLog forwards the Pulsar client's log at debug level, omitting anything that may contain
// message data. Some important events appear only in this log.
type clientLog struct {
	log       *slog.Logger
	onWarning func(text string, fields log.Fields) // receives warnings and errors
	fields    log.Fields
}

func (l clientLog) debug(text string) {
	l.log.Debug("Pulsar client log", "text", text, "fields", l.fields)
}

func (l clientLog) warn(text string) {
	l.debug(text)
	l.onWarning(text, l.fields)
}

func (l clientLog) with(f log.Fields) clientLog {
	all := make(log.Fields, len(l.fields)+len(f))
	maps.Copy(all, l.fields)
	maps.Copy(all, f)
	delete(all, "properties")
	return clientLog{l.log, l.onWarning, all}
}

// SubLogger returns a logger with additional fields.
func (l clientLog) SubLogger(f log.Fields) log.Logger { return l.with(f) }

// WithFields adds fields.
func (l clientLog) WithFields(f log.Fields) log.Entry { return l.with(f) }

// WithField adds one field.
func (l clientLog) WithField(name string, value any) log.Entry {
	return l.with(log.Fields{name: value})
}

// WithError adds an error.
func (l clientLog) WithError(err error) log.Entry { return l.with(log.Fields{"error": err}) }

// Debug discards its arguments, which may contain whole messages.
func (clientLog) Debug(...any) {}

// Info logs at debug level.
func (l clientLog) Info(args ...any) { l.debug(fmt.Sprint(args...)) }

// Warn logs at debug level and calls onWarning.
func (l clientLog) Warn(args ...any) { l.warn(fmt.Sprint(args...)) }

// Error logs at debug level and calls onWarning.
func (l clientLog) Error(args ...any) { l.warn(fmt.Sprint(args...)) }

// Debugf discards its arguments, which may contain whole messages.
func (clientLog) Debugf(string, ...any) {}

// Infof logs at debug level.
func (l clientLog) Infof(format string, args ...any) { l.debug(fmt.Sprintf(format, args...)) }

// Warnf logs at debug level and calls onWarning.
func (l clientLog) Warnf(format string, args ...any) { l.warn(fmt.Sprintf(format, args...)) }

// Errorf logs at debug level and calls onWarning.
func (l clientLog) Errorf(format string, args ...any) { l.warn(fmt.Sprintf(format, args...)) }
