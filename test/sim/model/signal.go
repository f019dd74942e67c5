package model

import (
	"slices"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// WrongSignal is the rule for signals and the messages that wait for them.
const WrongSignal Rule = "a signal was changed, lost, overtaken or taken twice, or a wait ended without its signal or timeout"

// Signal is a request that sends a signal to a Pipeline. Signals with different names or ids have different values.
type Signal struct {
	Interval

	Name, ID, Value string
	Code            protocol.Code // empty if the request succeeded
	IsDuplicate     bool
}

// Wait describes the signals for the first of which an Item is held.
type Wait struct {
	Names   []string
	Timeout time.Duration // 0 for none
	Peeks   bool
}

// checkWait checks what a delivery of a message that has waited for a signal has read.
func (c *pipelineCheck) checkWait(m *Item, r Read) {
	isRead := func(s Signal) bool {
		return s.Name == r.Signal && slices.Contains(m.Wait.Names, s.Name) && s.Code != protocol.CodeConflict &&
			!s.Start.After(r.Start) && slices.Equal(r.Results, []string{s.Value})
	}
	ended := m.Publish.Start.Add(m.Wait.Timeout - time.Millisecond) // the earliest timeout
	isValid := len(r.Results) == 0 && r.Signal == "" && m.Wait.Timeout > 0 && !r.Start.Before(ended)
	for _, s := range c.Signals {
		if isRead(s) && (!isValid || s.Start.Before(ended)) {
			isValid, ended = true, s.Start
		}
	}
	wasPassedOver := func(s Signal) bool {
		return slices.Contains(m.Wait.Names, s.Name) && s.Code == "" && s.End.Before(ended) && !c.mayBeTakenByOther(s, m)
	}
	differs := func(other Read) bool { return other.Err == nil && !slices.Equal(other.Results, r.Results) }
	if !isValid || slices.ContainsFunc(c.Signals, wasPassedOver) || slices.ContainsFunc(m.Reads, differs) || r.Skipped > 0 {
		c.reportf(WrongSignal, "got %+v after the signals %+v for %v", r, c.Signals, m)
	}
}

// mayBeTakenByOther reports whether a wait other than that of m has taken s, or may have without reading it.
func (c *pipelineCheck) mayBeTakenByOther(s Signal, m *Item) bool {
	return slices.ContainsFunc(c.Items, func(other *Item) bool {
		value, isKnown := other.signalValue()
		return other != m && other.Wait != nil && !other.Wait.Peeks && slices.Contains(other.Wait.Names, s.Name) && (!isKnown || value == s.Value)
	})
}

// signalValue returns the value that a waiting message has read, which is empty after a timeout.
func (m *Item) signalValue() (value string, isKnown bool) {
	i := slices.IndexFunc(m.Reads, func(r Read) bool { return r.Err == nil })
	if i >= 0 && len(m.Reads[i].Results) > 0 {
		value = m.Reads[i].Results[0]
	}
	return value, i >= 0
}

// checkSignalValues checks that each signal is stored once, has one value, and is taken at most once.
func (c *pipelineCheck) checkSignalValues() {
	takenBy, wasRead := map[string]*Item{}, map[string]bool{}
	for _, m := range c.filter(func(m *Item) bool { return m.Wait != nil }) {
		value, _ := m.signalValue()
		if wasRead[value] = true; value == "" || m.Wait.Peeks {
			continue
		}
		if other := takenBy[value]; other != nil {
			c.reportf(WrongSignal, "got the signal %s in both %v and %v", value, other, m)
		}
		takenBy[value] = m
	}
	isStored := func(s Signal) bool { return s.Code == "" || wasRead[s.Value] }
	isFirst := func(s Signal) bool { return s.Code == "" && !s.IsDuplicate }
	for i, a := range c.Signals {
		for _, b := range c.Signals[:i] {
			if a.Name == b.Name && a.ID == b.ID && (isStored(a) && isStored(b) && a.Value != b.Value || isFirst(a) && isFirst(b)) {
				c.reportf(WrongSignal, "got both %+v and %+v, want one signal", b, a)
			}
		}
	}
}
