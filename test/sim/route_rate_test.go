//go:build sim

package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const routeRate protocol.RateLimit = "10/1s"

// rateOption is client.RateLimit or client.GroupRateLimit. They have the same effect on tasks, which form one group.
type rateOption func(protocol.RateLimit) client.QueueOption

func TestRouteRate_ExecutionsTakeTurns(t *testing.T) { checkTurns(t, client.RateLimit) }
func TestGroupRate_ExecutionsTakeTurns(t *testing.T) { checkTurns(t, client.GroupRateLimit) }
func TestRouteRate_HoldsAcrossFaults(t *testing.T)   { checkRateAcrossFaults(t, client.RateLimit) }
func TestGroupRate_HoldsAcrossFaults(t *testing.T)   { checkRateAcrossFaults(t, client.GroupRateLimit) }

func checkTurns(t *testing.T, option rateOption) {
	t.Helper()
	const executions, each, round = 10, 20, time.Second
	withTasks(t, func(f *fixture, g *taskLog) {
		for range executions {
			g.start(f.producer, level{Route: ratedRoute, Copies: each})
		}
		g.serve(ratedRoute, 4, option(routeRate))
		g.wantFinished(f.producer)
		g.wantRateKept(routeRate)
		runs := g.runsOf(ratedRoute)
		if got, want := runs[len(runs)-1].start.Sub(runs[0].start), each*round*11/10; got > want {
			f.Errorf("the backlog took %v, want at most %v", got, want)
		}
		for _, execution := range g.executions {
			own := slices.DeleteFunc(slices.Clone(runs), func(r taskRun) bool { return r.execution != execution })
			if got := longestPause(runs[0].start, own); got > 2*round {
				f.Errorf("%s waited %v for its turn, want at most %v", execution, got, 2*round)
			}
		}
	})
}

// checkRateAcrossFaults fails each router in turn, so the faults reach both the issuer and the holders of its permits.
func checkRateAcrossFaults(t *testing.T, option rateOption) {
	t.Helper()
	const downtime = 8 * time.Second // exceeds the lease
	faults := []func(*instance){
		(*instance).crash,
		(*instance).stop,
		func(i *instance) { i.current.Load().host.stall(both, downtime) },
		func(i *instance) { i.current.Load().host.stall(inbound, 2*time.Second) },
	}
	for _, limit := range variants[protocol.RateLimit]("5/1s", "200/30s,burst=50") {
		t.Run(string(limit), func(t *testing.T) {
			withTasks(t, func(f *fixture, g *taskLog) {
				g.serve(ratedRoute, 50, option(limit))
				for range 10 {
					g.start(f.producer, level{Route: ratedRoute, Copies: 75})
				}
				for _, inject := range faults {
					for _, name := range []string{"router-a", "router-b", "router-c"} {
						time.Sleep(3*time.Second + upTo(f.random, time.Second))
						inject(f.instance(name))
						time.Sleep(downtime)
						f.instance(name).start()
					}
				}
				g.wantFinished(f.producer)
				g.wantRateKept(limit)
			})
		})
	}
}
