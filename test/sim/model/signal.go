package model

import (
	"slices"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// WrongSignal is the rule for signals and the messages that wait for them.
const WrongSignal Rule = "a signal has changed or was lost, or a wait ended without its signal or timeout"

// Signal is a request that sends a signal to a Pipeline.
type Signal struct {
	Interval

	Name, Value string
	Code        protocol.Code // empty if the request succeeded
}

// checkWait checks what a delivery of a message that has waited for a signal has read.
func (c *pipelineCheck) checkWait(m *Item, r Read) {
	timeout := m.Publish.Start.Add(m.SignalTimeout - time.Millisecond) // the earliest one
	wasSent := func(s Signal) bool {
		return s.Name == m.Signal && s.Code != protocol.CodeConflict && !s.Start.After(r.Start) && slices.Equal(r.Results, []string{s.Value})
	}
	wasInTime := func(s Signal) bool { return s.Name == m.Signal && s.Code == "" && s.End.Before(timeout) }
	mayHaveTimedOut := len(r.Results) == 0 && m.SignalTimeout > 0 && !r.Start.Before(timeout) && !slices.ContainsFunc(c.Signals, wasInTime)
	differs := func(other Read) bool { return other.Err == nil && !slices.Equal(other.Results, r.Results) }
	if !mayHaveTimedOut && !slices.ContainsFunc(c.Signals, wasSent) || slices.ContainsFunc(m.Reads, differs) || r.Skipped > 0 {
		c.reportf(WrongSignal, "got %+v after the signals %+v for %v", r, c.Signals, m)
	}
}

// checkSignalValues checks that all confirmed requests and all reads of a signal have one value.
func (c *pipelineCheck) checkSignalValues() {
	values := map[string]string{}
	add := func(name, value string) {
		if earlier := values[name]; earlier != "" && earlier != value {
			c.reportf(WrongSignal, "got the values %s and %s for %s", earlier, value, name)
		}
		values[name] = value
	}
	for _, s := range c.Signals {
		if s.Code == "" {
			add(s.Name, s.Value)
		}
	}
	for _, m := range c.filter(func(m *Item) bool { return m.Signal != "" }) {
		for _, r := range m.Reads {
			if len(r.Results) > 0 {
				add(m.Signal, r.Results[0])
			}
		}
	}
}
