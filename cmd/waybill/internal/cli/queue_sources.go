package cli

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type queueOptionsCmd struct {
	Queue string `arg:"" help:"Queue name as printed by queue ls or queue stages, the name of a job queue, EXECUTION/ROUTE, or '*/ROUTE' for a route in all executions."`
}

func (c *queueOptionsCmd) Run(a *app) error {
	return callAndShow(a, wire.OpQueueOptions, wire.OptionsRequest{Queue: c.Queue}, printOptionsReport)
}

func printOptionsReport(a *app, report *wire.OptionsReport) {
	a.printField("queue", report.Queue)
	if report.Application != "" {
		a.printField("application", report.Application)
		a.printField("declared by", describeDeclarer(report.Worker))
	}
	a.printField("pending", report.Pending)
	a.printf("")
	g := newGrid("OPTION", "VALUE", "SOURCE", "DECLARED")
	for _, name := range slices.Sorted(maps.Keys(report.Options)) {
		o := report.Options[name]
		declared := formatOption(name, o.Declared)
		if o.Pending {
			declared += " (pending)"
		}
		g.row(strings.ReplaceAll(strings.TrimSuffix(name, "_ms"), "_", "-"), formatOption(name, o.Value), string(o.Source), declared)
	}
	g.write(a.stdout)
}

func describeDeclarer(worker string) string { return cmp.Or(worker, "a producer") }

// formatOption formats the JSON value of the named option.
func formatOption(name string, value any) string {
	switch number, isNumber := value.(float64); {
	case value == nil:
		return "-"
	case !isNumber:
		return fmt.Sprint(value)
	case strings.HasSuffix(name, "_ms"):
		return milliseconds(int64(number))
	default:
		return strconv.FormatInt(int64(number), 10)
	}
}

type queueStagesCmd struct{}

func (*queueStagesCmd) Run(a *app) error {
	page, err := call(a, wire.OpDefinitions, wire.DefinitionsRequest{Limit: 1})
	if err != nil {
		return err
	}
	stages := wire.Declarations{}
	maps.Copy(stages, page.Stages)
	return a.show(stages, func() {
		g := newGrid("STAGE", "DECLARED BY", "CHANGED", "OPTIONS")
		for _, key := range slices.Sorted(maps.Keys(stages)) {
			d := stages[key]
			options := orDash(d.Declared.Describe())
			if d.IsPending() {
				options += " (pending)"
			}
			g.row(key, describeDeclarer(d.Worker), ago(d.UpdatedAt), options)
		}
		g.write(a.stdout)
	})
}

// removeStage removes the declaration with the given key.
func (c *queueRmCmd) removeStage(a *app, key string) error {
	removed, err := call(a, wire.OpQueueRemove, wire.QueueRemoveRequest{Queue: key, Purge: c.Purge})
	if err != nil {
		return err
	}
	if !removed.Removed {
		return protocol.Errorf(protocol.CodeNotFound, "no stage %s is declared\n  next: %s", key, a.command("queue stages"))
	}
	return a.show(removed, func() { a.printf("removed the declaration of %s", key) })
}
