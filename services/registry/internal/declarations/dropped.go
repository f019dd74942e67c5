package declarations

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// recountInterval is the time between two counts of the held messages while an application lacks a stage.
const recountInterval = 30 * time.Second

// DroppedStages reports the stages that a deployment has dropped although runs still hold messages for them. Such a
// message waits for a join or a signal, so it appears in no queue until it is released, possibly days later.
//
// It is safe for concurrent use once its fields are set.
type DroppedStages struct {
	Workers DeclarerSource
	// Declarations returns the stored declarations without a request.
	Declarations func() wire.Declarations
	// CountHeld is like admin.HeldMessages.
	CountHeld func(ctx context.Context, q wire.HeldRequest) (map[string]int64, mesh.Missing, error)

	log     *slog.Logger
	changed chan struct{}
	held    atomic.Pointer[map[string]int64] // by the route of each dropped stage
}

// Run watches for dropped stages until ctx ends. It sends no request while the applications that have workers declare
// all of their stages.
func (d *DroppedStages) Run(ctx context.Context) {
	var counted []string
	var recount <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-d.changed:
		case <-recount:
			counted = nil
		}
		routes := d.undeclared()
		switch {
		case len(routes) == 0:
			counted, recount = nil, nil
			d.held.Store(nil)
		case !slices.Equal(routes, counted):
			d.count(ctx, routes)
			counted, recount = routes, time.After(recountInterval)
		}
	}
}

// undeclared returns the sorted routes of the stored stages that no worker declares, although their application has one.
func (d *DroppedStages) undeclared() (routes []string) {
	byApplication := map[string][]*wire.Declarer{}
	for _, w := range d.Workers.CachedDeclarers() {
		byApplication[w.Application] = append(byApplication[w.Application], w)
	}
	for key, stage := range d.Declarations() {
		route, isStage := strings.CutPrefix(key, wire.StagePrefix)
		if workers := byApplication[stage.Application]; isStage && workers != nil && !slices.ContainsFunc(workers, declares(key)) {
			routes = append(routes, route)
		}
	}
	slices.Sort(routes)
	return routes
}

func declares(key string) func(*wire.Declarer) bool {
	return func(w *wire.Declarer) bool {
		_, isDeclared := w.Queues[key]
		return isDeclared
	}
}

func (d *DroppedStages) count(ctx context.Context, routes []string) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	all, missing, err := d.CountHeld(ctx, wire.HeldRequest{})
	before, held := d.Held(), map[string]int64{}
	for _, route := range routes {
		n := all[route]
		if err != nil || len(missing) > 0 { // an outage must not end the report
			n = max(n, before[route])
		}
		if n == 0 {
			continue
		}
		if held[route] = n; before[route] == 0 {
			d.log.Warn("runs hold messages for a stage that no worker declares; start a worker that has it, or cancel the runs", "route", route, "held", n)
		}
	}
	d.held.Store(&held)
}

// Held returns the last counts of the held messages of dropped stages, by route. The caller must not modify the map.
func (d *DroppedStages) Held() map[string]int64 {
	if held := d.held.Load(); held != nil {
		return *held
	}
	return nil
}

// Describe returns one warning for each entry of Held.
func (d *DroppedStages) Describe() (warnings []string) {
	held := d.Held()
	for _, route := range slices.Sorted(maps.Keys(held)) {
		warnings = append(warnings, fmt.Sprintf("no worker declares the stage %s, but runs hold messages for it (%d): start a worker that has it, or cancel the runs", route, held[route]))
	}
	return warnings
}

// warnings describes the stages with held messages that a registering worker lacks. It omits those of another program of
// the application, which it recognizes by a worker that shares no queue or stage with w.
func (d *DroppedStages) warnings(ctx context.Context, w *wire.Declarer) (warnings []string) {
	others := slices.DeleteFunc(d.Workers.CachedDeclarers(), func(other *wire.Declarer) bool {
		return other.Application != w.Application || sharesQueue(w, other)
	})
	var routes []string
	for key, stage := range d.Declarations() {
		route, isStage := strings.CutPrefix(key, wire.StagePrefix)
		if isStage && stage.Application == w.Application && !declares(key)(w) && !slices.ContainsFunc(others, declares(key)) {
			routes = append(routes, route)
		}
	}
	if len(routes) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, optionalTimeout)
	defer cancel()
	held, _, _ := d.CountHeld(ctx, wire.HeldRequest{Applications: wire.Applications{w.Application}}) // Run reports what this misses
	slices.Sort(routes)
	for _, route := range routes {
		if held[route] > 0 {
			warnings = append(warnings, fmt.Sprintf("this worker lacks the stage %s, but runs hold messages for it (%d): keep a worker that has it until they have ended", route, held[route]))
		}
	}
	return warnings
}

func sharesQueue(a, b *wire.Declarer) bool {
	for key := range a.Queues {
		if declares(key)(b) {
			return true
		}
	}
	return false
}

// checkNoneHeld returns CONFLICT if runs hold messages for the stage with the given key. If needsAllShards is set, it
// returns UNAVAILABLE unless every router shard has replied.
func (d *DroppedStages) checkNoneHeld(ctx context.Context, key string, needsAllShards bool) error {
	held, missing, err := d.CountHeld(ctx, wire.HeldRequest{Applications: wire.Applications{scope.ApplicationOf(key)}})
	if n := held[strings.TrimPrefix(key, wire.StagePrefix)]; n > 0 {
		return protocol.Errorf(protocol.CodeConflict, "cannot remove %s: runs hold messages for it (%d), which wait for a join or a signal; "+
			"start a worker that has the stage until those runs have ended, or cancel them", key, n)
	}
	if err == nil && needsAllShards {
		return missing.Err()
	}
	return err
}
