package driverutil

import (
	"log/slog"
	"slices"
	"sync"
)

// ConfigWarnings holds a broker's current problems, most of which concern its configuration.
type ConfigWarnings struct {
	mu       sync.Mutex
	bySource map[string][]string // keyed by the check that found them
}

// SetWarnings replaces the warnings of one source, and logs those that are new or resolved.
func (w *ConfigWarnings) SetWarnings(log *slog.Logger, source string, warnings ...string) {
	w.mu.Lock()
	before := w.bySource[source]
	if w.bySource == nil {
		w.bySource = make(map[string][]string)
	}
	if w.bySource[source] = warnings; len(warnings) == 0 {
		delete(w.bySource, source)
	}
	w.mu.Unlock()
	for _, text := range warnings {
		if !slices.Contains(before, text) {
			log.Error("broker problem threatens delivery guarantees", "warning", text)
		}
	}
	for _, text := range before {
		if !slices.Contains(warnings, text) {
			log.Info("broker problem resolved", "warning", text)
		}
	}
}

// Warnings returns the current warnings of all sources, sorted.
func (w *ConfigWarnings) Warnings() (all []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, warnings := range w.bySource {
		all = append(all, warnings...)
	}
	slices.Sort(all)
	return slices.Compact(all)
}
