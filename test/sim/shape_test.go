//go:build sim

package sim

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
)

// The stages of a shape. Each application has all of them.
const (
	splitStage = "split"
	workStage  = "work"
	lateStage  = "late" // like workStage, but has no worker until the repair
	fetchStage = "fetch"
	parseStage = "parse"
	nodeStage  = "node"
	sumStage   = "sum" // handles the joins and the final stage
)

// stageSpeeds holds the capacity of each stage's worker. Results fill about a tenth of smallQuota per second, because the
// shards exchange their usage only once per second.
var stageSpeeds = map[string]struct {
	slots    int
	duration time.Duration
}{
	splitStage: {4, 10 * time.Millisecond},
	workStage:  {8, 40 * time.Millisecond},
	lateStage:  {8, 40 * time.Millisecond},
	fetchStage: {8, 20 * time.Millisecond},
	parseStage: {4, 40 * time.Millisecond},
	nodeStage:  {8, 40 * time.Millisecond},
	sumStage:   {8, 40 * time.Millisecond},
}

// shape is a pipeline whose messages are numbered within their stage.
type shape struct {
	name      string
	first     string // the stage of the input, which has the numbers from 0
	inputs    int
	inputSize int // of each, in bytes
	messages  int // that a successful run acknowledges, without its final stage
	// isRecursive permits the reason quota on a remote broker, which cannot deliver depth first.
	isRecursive bool
	// handle emits the follow-ups of message n of a stage, and returns the size of its result.
	handle func(out *outbox, stage string, n int) (resultSize int)
}

// outbox emits the messages of one handler.
type outbox struct {
	to   emitter
	run  *shapedRun
	sent map[unit]int // the payload sizes
	err  error
}

// unit identifies a message within its run.
type unit struct {
	stage string
	n     int
}

func (o *outbox) prepare(stage string, n, size int) (route string, payload []byte) {
	if stage == workStage && o.run.trouble == unserved {
		stage = lateStage
	}
	o.sent[unit{stage, n}] = size
	return o.run.application + "." + stage, fmt.Appendf(nil, "%-*d", size, n)
}

func (o *outbox) emit(stage string, n, size int, opts ...client.PublishOption) {
	route, payload := o.prepare(stage, n, size)
	o.err = errors.Join(o.err, o.to.Emit(route, payload, opts...))
}

// fanOutShape emits copies from each input. All results stay until the final stage.
func fanOutShape(splits, copies, size, resultSize int) shape {
	return shape{
		name: fmt.Sprintf("fan-out of %d × %d × %d bytes with results of %d", splits, copies, size, resultSize), first: splitStage, inputs: splits, messages: splits * (1 + copies),
		handle: func(out *outbox, stage string, n int) int {
			if stage != splitStage {
				return resultSize
			}
			for i := range copies {
				out.emit(workStage, n*copies+i, size)
			}
			return 0
		},
	}
}

// scanShape is like fanOutShape, but each page emits the next one.
func scanShape(pages, copies, size int) shape {
	s := fanOutShape(pages, copies, size, 0)
	emitItems := s.handle
	s.name, s.inputs = fmt.Sprintf("scan of %d × %d × %d bytes", pages, copies, size), 1
	s.handle = func(out *outbox, stage string, n int) int {
		if stage == splitStage && n+1 < pages {
			out.emit(splitStage, n+1, 0)
		}
		return emitItems(out, stage, n)
	}
	return s
}

// crawlerShape is a cycle in which small links become large pages. Each page has new links and a known one.
func crawlerShape(pages, links, size int) shape {
	return shape{
		name: fmt.Sprintf("crawler of %d × %d bytes with %d links", pages, size, links), first: fetchStage, inputs: 1, messages: 3 * pages,
		handle: func(out *outbox, stage string, n int) int {
			follow := func(link int) { out.emit(fetchStage, link, 0, client.OnceKey(strconv.Itoa(link))) }
			switch stage {
			case fetchStage:
				out.emit(parseStage, n, size)
			case parseStage:
				for link := n*links + 1; link <= (n+1)*links && link < pages; link++ {
					follow(link)
				}
				follow(n/2 + 1)
				out.emit(workStage, n, size/8)
			}
			return 0
		},
	}
}

// treeShape is a recursion over a binary tree, with a join for each inner node.
func treeShape(depth, size int) shape {
	inner := 1<<depth - 1
	return shape{
		name: fmt.Sprintf("tree of depth %d with %d bytes", depth, size), first: nodeStage, inputs: 1, messages: 3*inner + 1, isRecursive: true,
		handle: func(out *outbox, stage string, n int) int {
			if stage != nodeStage || n >= inner {
				return 8
			}
			route, payload := out.prepare(sumStage, n, size)
			err := out.to.After(route, payload, func(j *client.Join) error {
				out.to = j
				out.emit(nodeStage, 2*n+1, size)
				out.emit(nodeStage, 2*n+2, size)
				return nil
			})
			out.err = errors.Join(out.err, err)
			return 0
		},
	}
}

// resultsShape is a fan-out whose results need the given percentage of smallQuota.
func resultsShape(percent, resultSize int) shape {
	const copies = 10
	return fanOutShape(max(1, smallQuota*percent/100/resultSize/copies), copies, 0, resultSize)
}

// withInput returns s with an input of the given size in bytes.
func (s shape) withInput(size int) shape {
	s.inputSize = size / s.inputs
	return s
}

// randomShape returns a shape that needs at most 15% of smallQuota if its backlog is bounded, and otherwise up to twice it.
func randomShape(r *rand.Rand) shape {
	switch r.IntN(5) {
	case 0:
		return crawlerShape(pick(r, 100, 400), pick(r, 2, 30), pick(r, 1<<10, 16<<10))
	case 1:
		return treeShape(pick(r, 5, 8, 9), pick(r, 0, 2<<10, 4<<10))
	case 2:
		return resultsShape(pick(r, 2, 9, 15), pick(r, 1<<10, 2<<10, 4<<10))
	default:
		return randomBacklogShape(r)
	}
}

// randomBacklogShape returns a shape without results, most of whose messages belong to workStage.
func randomBacklogShape(r *rand.Rand) shape {
	pages, copies, size := pick(r, 10, 50, 100), pick(r, 5, 20), pick(r, 0, 1<<10, 4<<10)
	return pick(r, scanShape(pages, copies, size), fanOutShape(pages, copies, size, 0))
}
