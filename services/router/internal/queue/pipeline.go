package queue

import (
	"slices"

	"github.com/waybill-mq/waybill/pkg/scope"
)

// Limits on the result of Table.PipelineOf, because an execution may never use these queues.
const (
	maxPipelineStages = 16
	// maxPipelineRoutes is the number of plain routes above which they are unlikely to form one pipeline.
	maxPipelineRoutes = 8
)

// PipelineOf returns the sorted queues that an execution is likely to use if it begins with the named one. For a stage,
// those are the stages of its application. For a plain route with a subscription to all executions, they are all such
// routes.
func (tb *Table) PipelineOf(first string) (names []string) {
	execution, _ := splitRouteQueue(first)
	switch {
	case execution == "":
	case tb.Stages.Declares(first):
		for route := range tb.Stages.byRoute {
			if scope.ApplicationOf(route) == scope.ApplicationOf(first) {
				names = append(names, scope.ScopedName(execution, route))
			}
		}
	case tb.Routes.ConsumerCount(first) > 0:
		for route := range tb.Routes.byRoute {
			if name := scope.ScopedName(execution, route); !tb.Stages.Declares(name) && tb.Routes.ConsumerCount(name) > 0 {
				names = append(names, name)
			}
			if len(names) > maxPipelineRoutes {
				return nil
			}
		}
	}
	slices.Sort(names)
	return names[:min(len(names), maxPipelineStages)]
}
