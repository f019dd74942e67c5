package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

type runCommand struct {
	Broker    string        `help:"Compare Waybill with direct use of this broker (${brokers}), started from deploy/brokers." placeholder:"NAME"`
	Quick     bool          `help:"Run one short round with fewer queues and messages."`
	Workloads []string      `help:"Measure only what these workloads need (all, or ${workloads})." placeholder:"NAME" xor:"selection"`
	Only      []string      `help:"Run only these scenarios (${scenarios})."                            placeholder:"NAME" xor:"selection"`
	Peers     string        `help:"Also measure the job queues of this program, which make bench-peers builds." placeholder:"FILE" type:"existingfile"`
	Against   string        `help:"Also measure the server of this build of bench, such as an earlier commit's, as the system mesh-other." placeholder:"FILE" type:"existingfile"`
	Systems   []string      `help:"Measure only these systems (${systems})."                                placeholder:"NAME"`
	Rounds    int           `help:"Number of rounds (default 5, or 1 with --quick and for slow scenarios)."`
	For       time.Duration `help:"Publish duration of the throughput scenarios (default 2s, or 500ms with --quick), and each of the ten periods of sustained (default 1m). Longer runs give better profiles."`
	Workers   int           `help:"Number of workers in idle-workers and reconnect (default 1,000, or 200 with --quick)."`
	Data      string        `default:"${tmp}"                                                       help:"Directory for server data; its disk affects the results." type:"existingdir"`
	Profile   string        `help:"Directory for CPU and allocation profiles of clients and servers." placeholder:"DIR"`
	JSON      bool          `help:"Print every value as JSON instead of the tables."`

	baseline *baseline // the broker selected by --broker, or nil
}

// Run runs the selected scenarios and prints the report.
func (c *runCommand) Run(ctx context.Context) error {
	o := full
	if c.Quick {
		o = quick
	}
	if c.Rounds > 0 {
		o.Rounds, o.RepeatSlow = c.Rounds, true
	}
	if c.Workers > 0 {
		o.Workers = c.Workers
	}
	if c.For > 0 {
		o.Publish, o.Period = c.For, c.For
		o.Timeout += (burstCycles + 1) * c.For
	}
	chosen, err := choose(scenarios(o), c.Only, func(s scenario) string { return s.name })
	if len(c.Workloads) > 0 {
		chosen, err = restrictToWorkloads(chosen, c.Workloads)
	}
	if err != nil {
		return err
	}
	selected, err := c.selectSystems(ctx, chosen)
	if err != nil {
		return err
	}
	chosen = slices.DeleteFunc(chosen, func(sc scenario) bool { return !slices.ContainsFunc(selected, sc.runsOn) })
	if len(chosen) == 0 {
		return errors.New("no selected scenario runs on the selected systems (check --systems and --broker)")
	}
	if c.Profile != "" {
		if c.Profile, err = filepath.Abs(c.Profile); err != nil {
			return err
		}
		if err := os.MkdirAll(c.Profile, 0o750); err != nil {
			return err
		}
	}
	r := &report{Machine: describe(c.Data), Settings: o, scenarios: chosen, systems: selected}
	if err := c.warmUpJIT(ctx, r); err != nil {
		return err
	}
	if err := c.measureAll(ctx, r); err != nil {
		return err
	}
	return c.print(os.Stdout, r)
}

// selectSystems returns the systems to measure. It starts the broker that --broker selects.
func (c *runCommand) selectSystems(ctx context.Context, chosen []scenario) (available []system, err error) {
	available = systems
	if c.Broker != "" {
		start := brokers[c.Broker]
		if start == nil {
			return nil, fmt.Errorf("unknown broker %q (supported: %s)", c.Broker, brokerNames())
		}
		if c.baseline, err = start(c.Data); err != nil {
			return nil, err
		}
		available = c.baseline.systems
	}
	if c.Against != "" {
		available = append(slices.Clone(available), otherMesh(available, c.Against))
	}
	var peers []system
	if c.Peers != "" {
		peers, err = listPeers(ctx, c.Peers, "")
	} else if c.needsAsynq(chosen) {
		peers, err = listAsynq(ctx)
	}
	if err != nil {
		return nil, err
	}
	return choose(slices.Concat(available, peers), c.Systems, func(s system) string { return s.name })
}

// needsAsynq reports whether a chosen scenario compares with Asynq and no flag excludes it.
func (c *runCommand) needsAsynq(chosen []scenario) bool {
	return c.Broker == "" && (len(c.Systems) == 0 || slices.Contains(c.Systems, asynqAlways)) &&
		slices.ContainsFunc(chosen, func(sc scenario) bool { return slices.Contains(sc.systems, asynqAlways) })
}

// warmUpJIT runs each system against a JVM broker so that JIT compilation finishes before the
// measurements.
func (c *runCommand) warmUpJIT(ctx context.Context, r *report) error {
	if c.baseline == nil || !c.baseline.needsJITWarmup {
		return nil
	}
	o := r.Settings
	o.Publish = o.Compile
	sc := &scenario{name: "compile", run: jobs(1, 128, 1)}
	for _, sys := range r.systems {
		if _, _, err := c.measure(ctx, sc, sys, o, ""); err != nil {
			return err
		}
	}
	return nil
}

// measureAll runs every scenario on every system, once in each of its rounds. The order of the systems alternates, so
// that a machine or broker that is getting faster or slower favors none of them.
func (c *runCommand) measureAll(ctx context.Context, r *report) error {
	order := slices.Clone(r.systems)
	for round := range tracingRoundFactor * r.Settings.Rounds {
		if round > 0 {
			slices.Reverse(order)
		}
		for i := range r.scenarios {
			for _, sys := range order {
				if !r.scenarios[i].runsOn(sys) || round >= r.scenarios[i].rounds(&r.Settings) {
					continue
				}
				if err := c.measureOne(ctx, r, &r.scenarios[i], sys, round); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func (c *runCommand) measureOne(ctx context.Context, r *report, sc *scenario, sys system, round int) error {
	values, costs, err := c.measure(ctx, sc, sys, r.Settings, c.Profile)
	if err != nil {
		return err
	}
	r.add(sc, sys, values, costs)
	shown := make([]string, len(values))
	for i, v := range values {
		shown[i] = strings.TrimSpace(sc.rows[i].title + " " + figure(v) + " " + sc.rows[i].unit)
	}
	fmt.Fprintf(os.Stderr, "round %d  %-16s %-14s %s\n", round+1, sc.name, sys.name, strings.Join(shown, ", "))
	return nil
}

// measure runs one measurement, in a fresh namespace if a remote broker is used.
func (c *runCommand) measure(ctx context.Context, sc *scenario, sys system, o settings, profiles string) (values []float64, costs cost, err error) {
	remove := func() error { return nil }
	if c.baseline != nil {
		if sys.at, remove, err = c.baseline.provision(); err != nil {
			return nil, costs, err
		}
		sys.baseline, sys.adapter = c.baseline, c.Broker+" "+c.baseline.key
	}
	values, costs, err = measure(ctx, sc, sys, o, c.Data, profiles)
	if err = errors.Join(err, remove()); err != nil {
		return nil, costs, fmt.Errorf("%s on %s: %w", sc.name, sys.name, err)
	}
	return values, costs, nil
}

func (c *runCommand) print(w io.Writer, r *report) error {
	if !c.JSON {
		_, err := io.WriteString(w, r.String())
		return err
	}
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	return e.Encode(r)
}

// choose returns the named elements of all, or all of them if names is empty.
func choose[T any](all []T, names []string, nameOf func(T) string) ([]T, error) {
	if len(names) == 0 {
		return all, nil
	}
	var picked []T
	for _, t := range all {
		if slices.Contains(names, nameOf(t)) {
			picked = append(picked, t)
		}
	}
	if len(picked) < len(names) {
		return nil, fmt.Errorf("unknown name in %s (see --help for valid names)", strings.Join(names, ", "))
	}
	return picked, nil
}

// names returns the names of all elements as a comma-separated list.
func names[T any](all []T, nameOf func(T) string) string {
	list := make([]string, len(all))
	for i, t := range all {
		list[i] = nameOf(t)
	}
	return strings.Join(list, ", ")
}
