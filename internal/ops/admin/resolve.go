package admin

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

const maxSuggestions = 5

// Resolve converts a name typed by an operator to the queues, topics or executions (pipeline runs)
// that it selects. Unlike Sources, it also treats a bare name, one without "/" or "::", as an
// execution ID. For a bare name it omits the sources that do not exist, and returns NOT_FOUND with
// suggestions if none does. It keeps a source whose existence cannot be checked because a service
// is unavailable.
func Resolve(ctx context.Context, nc *nats.Conn, name string) ([]Source, error) {
	sources, err := Sources(name)
	kind := "queue or topic"
	if scope.CheckExecution(name) == nil {
		sources, kind = append(sources, Source{Execution: name}), "execution, queue or topic"
	}
	if err != nil || len(sources) == 1 {
		return sources, err
	}
	if sources = withoutUnknown(ctx, nc, sources); len(sources) == 0 {
		return nil, unknownName(ctx, nc, kind, name)
	}
	return sources, nil
}

// CheckExists returns NOT_FOUND with suggestions if it is certain that none of the sources
// exists. Call it after an empty result, to distinguish an empty queue from a mistyped name.
func CheckExists(ctx context.Context, nc *nats.Conn, sources ...Source) error {
	if len(sources) == 0 || len(withoutUnknown(ctx, nc, sources)) > 0 {
		return nil
	}
	kind, name := sources[0].describe()
	if len(sources) > 1 {
		kind = "queue or topic"
	}
	return unknownName(ctx, nc, kind, name)
}

// withoutUnknown returns the sources that may exist. It checks them concurrently, because each check waits for a hung
// service.
func withoutUnknown(ctx context.Context, nc *nats.Conn, sources []Source) (kept []Source) {
	isUnknown, _ := mesh.FanOut(sources, func(s Source) (bool, error) { return s.isUnknown(ctx, nc), nil })
	for i, s := range sources {
		if !isUnknown[i] {
			kept = append(kept, s)
		}
	}
	return kept
}

// isUnknown reports whether all shards replied and none knows s.
func (s Source) isUnknown(ctx context.Context, nc *nats.Conn) bool {
	switch {
	case s == Source{}, s.Queue == scope.JobsQueue(protocol.DefaultQueue):
		return false
	case s.Queue == "" && s.Topic == "":
		ctx, cancel := context.WithTimeout(ctx, serviceTimeout)
		defer cancel()
		known, err := ExecutionExists(ctx, nc, s.Execution)
		return err == nil && !known || protocol.CodeOf(err) == protocol.CodeForbidden // the caller sees none of its queues
	}
	page, err := Queues(ctx, nc, wire.QueuesRequest{Queue: s.Queue, Topic: s.Topic, Limit: 1})
	return err == nil && len(page.Missing) == 0 && len(page.Queues) == 0
}

// describe returns the kind of s and its name as an operator types it.
func (s Source) describe() (kind, name string) {
	switch {
	case s.Queue != "":
		return "queue", strings.TrimPrefix(strings.TrimPrefix(s.Queue, scope.QueuePrefix), scope.JobsPrefix)
	case s.Topic != "":
		return "topic", s.Topic
	}
	return "execution", s.Execution
}

func unknownName(ctx context.Context, nc *nats.Conn, kind, name string) error {
	remedy := "run `waybill queue ls` to list the queues"
	page, _ := Queues(ctx, nc, wire.QueuesRequest{}) // best effort; one page bounds the cost of a typo
	if similar := suggest(name, page.Queues); len(similar) > 0 {
		remedy = "did you mean " + strings.Join(similar, ", or ") + "?"
	}
	return protocol.Errorf(protocol.CodeNotFound, "unknown %s %q: %s", kind, name, remedy)
}

// suggest returns the queues, topics and executions whose names resemble name, closest first.
func suggest(name string, queues []wire.QueueInfo) []string {
	name = strings.ToLower(name)
	distances := map[string]int{}
	for i := range queues {
		queue := queues[i].Queue
		execution, _, _ := scope.ParseScoped(queue)
		for _, s := range []Source{{Queue: queue}, {Topic: scope.SubscribedTopic(queue), Execution: execution}} {
			kind, candidate := s.describe()
			lower := strings.ToLower(candidate)
			if d := editDistance(name, lower); candidate != "" && (d <= max(2, len(name)/4) || strings.Contains(lower, name)) {
				distances[kind+" "+candidate] = d
			}
		}
	}
	similar := slices.SortedFunc(maps.Keys(distances), func(a, b string) int {
		return cmp.Or(cmp.Compare(distances[a], distances[b]), cmp.Compare(a, b))
	})
	return similar[:min(len(similar), maxSuggestions)]
}

// editDistance returns the Levenshtein distance between a and b, in bytes.
func editDistance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0]++
		for j := range len(b) {
			if a[i] != b[j] {
				diagonal++
			}
			diagonal, row[j+1] = row[j+1], min(diagonal, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}
