//go:build !no_pulsar

package pulsar

import (
	"fmt"
	"log/slog"
	"maps"

	"github.com/apache/pulsar-client-go/pulsar/log"
)

// clientLog is what the broker's client logs: for whoever looks for a fault of it, and
// without what may have a message in it. Some things that matter it tells nowhere else.
type clientLog struct {
	log    *slog.Logger
	hear   func(text string, about log.Fields) // has its warnings and errors
	fields log.Fields
}

func (l clientLog) say(text string) {
	l.log.Debug("the client of Pulsar says", "text", text, "about", l.fields)
}

func (l clientLog) warn(text string) {
	l.say(text)
	l.hear(text, l.fields)
}

func (l clientLog) with(f log.Fields) clientLog {
	all := make(log.Fields, len(l.fields)+len(f))
	maps.Copy(all, l.fields)
	maps.Copy(all, f)
	delete(all, "properties")
	return clientLog{l.log, l.hear, all}
}

// SubLogger implements log.Logger, as all of these do.
func (l clientLog) SubLogger(f log.Fields) log.Logger { return l.with(f) }

// WithFields adds fields.
func (l clientLog) WithFields(f log.Fields) log.Entry { return l.with(f) }

// WithField adds one.
func (l clientLog) WithField(name string, value any) log.Entry {
	return l.with(log.Fields{name: value})
}

// WithError adds an error.
func (l clientLog) WithError(err error) log.Entry { return l.with(log.Fields{"error": err}) }

// Debug has whole messages.
func (clientLog) Debug(...any) {}

// Info tells something.
func (l clientLog) Info(args ...any) { l.say(fmt.Sprint(args...)) }

// Warn tells something.
func (l clientLog) Warn(args ...any) { l.warn(fmt.Sprint(args...)) }

// Error tells something.
func (l clientLog) Error(args ...any) { l.warn(fmt.Sprint(args...)) }

// Debugf has whole messages too.
func (clientLog) Debugf(string, ...any) {}

// Infof tells something.
func (l clientLog) Infof(format string, args ...any) { l.say(fmt.Sprintf(format, args...)) }

// Warnf tells something.
func (l clientLog) Warnf(format string, args ...any) { l.warn(fmt.Sprintf(format, args...)) }

// Errorf tells something.
func (l clientLog) Errorf(format string, args ...any) { l.warn(fmt.Sprintf(format, args...)) }

// discarding is how the client tells that it acknowledges a message which it cannot read.
const discarding = "Discarding corrupted message"

// discarded warns of such a message, for as long as the router runs: it is nowhere else.
func (b *Broker) discarded(text string, about log.Fields) {
	if text != discarding {
		return
	}
	b.Say(b.log, discarding, fmt.Sprintf("Pulsar's client has thrown away messages that it takes for damaged (%d), the last from %v (%v, %v): "+
		"if a program sends some with no payload and no properties, have it add a property", b.thrownAway.Add(1), about["topic"], about["msgID"], about["validationError"]))
}
