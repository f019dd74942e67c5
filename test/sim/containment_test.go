//go:build sim

package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
)

// withTenants runs a scenario on each broker. The gate runs it only on builtin.
func withTenants(t *testing.T, scenario func(*tenants)) {
	for _, b := range variants(backends...) {
		t.Run(string(b), func(t *testing.T) {
			simulate(t, testseed.Seed(t), b, func(w *world) { scenario(startTenants(w)) })
		})
	}
}

// The run's messages add up to three times the quota.
func TestContainment_TroubledStageKeepsBoundedBacklog(t *testing.T) {
	for _, trouble := range variants(rejecting, exhausting, snoozing, unserved, healthy) {
		t.Run(string(trouble), func(t *testing.T) {
			withTenants(t, func(s *tenants) {
				s.wantPromisesKept(s.start("a", 1, fanOutShape(150, 20, 4<<10, 0), trouble)...)
			})
		})
	}
}

func TestContainment_RunsThatEachFitAllSucceed(t *testing.T) {
	type load struct{ runs, percent int }
	for _, c := range variants(load{32, 9}, load{8, 28}, load{120, 2}) {
		t.Run(fmt.Sprint(c.runs, " runs"), func(t *testing.T) {
			withTenants(t, func(s *tenants) {
				runs := s.start("a", c.runs, resultsShape(c.percent, 2<<10), healthy)
				s.wantPromisesKept(runs...)
				if len(runs) < c.runs/2 {
					s.Errorf("got %d accepted runs, want most of %d", len(runs), c.runs)
				}
			})
		})
	}
}

func TestContainment_CrawlerSucceeds(t *testing.T) {
	withTenants(t, func(s *tenants) { s.wantPromisesKept(s.start("a", 1, crawlerShape(800, 30, 16<<10), healthy)...) })
}

func TestContainment_RecursionSucceeds(t *testing.T) {
	withTenants(t, func(s *tenants) { s.wantPromisesKept(s.start("a", 1, treeShape(10, 4<<10), healthy)...) })
}

func TestContainment_OversizedRunFailsAlone(t *testing.T) {
	withTenants(t, func(s *tenants) {
		s.wantFailure(s.start("a", 1, resultsShape(200, 2<<10), healthy)[0], protocol.EndQuota)
		s.wantAccepted("a", resultsShape(3, 2<<10))
	})
}

func TestContainment_WaitingRunsReserveNothing(t *testing.T) {
	withTenants(t, func(s *tenants) {
		var runs []*shapedRun
		for _, trouble := range []trouble{unapproved, paused, unserved} {
			runs = append(runs, s.start("a", 1, resultsShape(9, 2<<10), trouble)...)
		}
		s.wantPromisesKept(slices.Concat(runs, s.start("a", 6, resultsShape(20, 2<<10), healthy))...)
	})
}

// Each run that fails or begins to wait keeps its room, and makes another run the oldest active one.
func TestContainment_IdleRunsLeaveRoomForOtherApplication(t *testing.T) {
	type load struct {
		trouble     trouble
		shape       shape
		waves, runs int
		pause       time.Duration
	}
	for _, c := range variants(
		load{rejecting, fanOutShape(10, 10, 4<<10, 0), 1, 40, 0},
		load{rejecting, fanOutShape(10, 10, 4<<10, 0), 4, 16, 3 * failureDelay},
		load{unserved, fanOutShape(10, 10, 4<<10, 0), 4, 16, 3 * failureDelay},
		load{unapproved, resultsShape(9, 2<<10), 1, 60, 0},
		load{unapproved, resultsShape(20, 2<<10).withInput(100 << 10), 30, 2, time.Second / 2},
		load{rejectingResults, resultsShape(19, 2<<10), 1, 40, 0},
		load{rejectingResults, resultsShape(4, 2<<10), 1, 120, 0},
		load{rejectingResults, resultsShape(28, 2<<10).withInput(400 << 10), 30, 2, time.Second / 2},
		load{rejectingResults, fanOutShape(400, 15, 0, 8), 40, 2, 2 * time.Second}, // fills memory
	) {
		t.Run(fmt.Sprintf("%d × %d runs %s", c.waves, c.runs, c.trouble), func(t *testing.T) {
			withTenants(t, func(s *tenants) {
				for range c.waves {
					s.start("a", c.runs, c.shape, c.trouble)
					time.Sleep(c.pause)
				}
				s.wantRoomForOthers()
			})
		})
	}
}

func TestContainment_FailedRunsLeaveRoomForLargeRunOfOtherApplication(t *testing.T) {
	withTenants(t, func(s *tenants) {
		for range 10 {
			s.wantFailure(s.start("a", 1, resultsShape(7, 2<<10), rejectingResults)[0], protocol.EndFailedItems)
		}
		s.wantAccepted("b", resultsShape(8, 2<<10))
	})
}

func TestContainment_OlderRunsFinishFirst(t *testing.T) {
	withTenants(t, func(s *tenants) {
		began, runs := time.Now(), s.start("a", 60, fanOutShape(1, 20, 0, 0), healthy)
		var ends []time.Duration
		for _, r := range runs {
			s.wantSuccess(r, 1)
			ends = append(ends, s.status(r).EndedAt.Sub(began))
		}
		slices.Sort(ends)
		if ends[len(ends)/2] > ends[len(ends)-1]*65/100 {
			s.Errorf("got half of the runs after %v and all after %v, want half within 65%% of that", ends[len(ends)/2], ends[len(ends)-1])
		}
	})
}

func TestContainment_SignalsReleaseRunsThatFillTheRoom(t *testing.T) {
	withTenants(t, func(s *tenants) {
		var runs []*shapedRun
		for range 12 {
			runs = append(runs, s.start("a", 2, resultsShape(6, 2<<10), unapproved)...)
			time.Sleep(time.Second)
		}
		for i := range 40 { // 4% of the quota
			_, err := s.producer.SignalExecution(s.Context(), runs[0].id, fmt.Sprint("early-", i), fmt.Appendf(nil, `"%4000d"`, i))
			s.must(err)
		}
		s.repair(runs)
	})
}

// The runs fill the share while a worker is missing. They then need loans, which they keep by failing.
func TestContainment_FailedBorrowersLeaveRoomForOtherApplication(t *testing.T) {
	withTenants(t, func(s *tenants) {
		runs := s.fillWhileUnserved()
		s.mu.Lock()
		for _, r := range runs {
			r.trouble = rejectingResults
		}
		s.mu.Unlock()
		s.serve("a", lateStage)
		s.wantRoomForOthers()
	})
}

// Other applications must not use up the reserve from which the oldest run borrows when its worker returns.
func TestContainment_RunsSucceedBesideManyWaitingApplications(t *testing.T) {
	withTenants(t, func(s *tenants) {
		runs := s.fillWhileUnserved()
		for i := range 36 {
			s.start(fmt.Sprint("small", i/3), 1, fanOutShape(1, 10, 7<<10, 0), unserved)
			time.Sleep(time.Second / 2)
		}
		s.serve("a", lateStage)
		for _, r := range runs {
			s.wantSuccess(r, 1)
		}
	})
}

// fillWhileUnserved fills the share with runs that wait for a worker, and that will each need a sixth of it.
func (s *tenants) fillWhileUnserved() (runs []*shapedRun) {
	for range 3 {
		runs = append(runs, s.start("a", 12, fanOutShape(10, 10, 2<<10, 7<<10), unserved)...)
		time.Sleep(failureDelay)
	}
	return runs
}

// Each run needs less than a third of what the failed ones and the summaries leave.
func TestContainment_RunsSucceedBesideFailedRuns(t *testing.T) {
	type load struct {
		failed, percent int
		trouble         trouble
		shape           shape
	}
	for _, c := range variants(
		load{3, 17, unserved, fanOutShape(10, 10, 2<<10, 4<<10)},
		load{1, 4, unserved, fanOutShape(10, 10, 2<<10, 9<<10)},
		load{2, 20, healthy, resultsShape(12, 2<<10).withInput(20 << 10)},
		load{4, 15, healthy, resultsShape(3, 2<<10).withInput(90 << 10)},
	) {
		t.Run(fmt.Sprintf("%s beside %d × %d%%", c.trouble, c.failed, c.percent), func(t *testing.T) {
			withTenants(t, func(s *tenants) {
				for range c.failed {
					s.wantFailure(s.start("a", 1, resultsShape(c.percent, 2<<10), rejectingResults)[0], protocol.EndFailedItems)
				}
				runs := s.start("a", 30, c.shape, c.trouble)
				time.Sleep(failureDelay)
				s.repair(runs)
			})
		})
	}
}

// wantRoomForOthers waits until no handler runs any more. It then checks that another application's run succeeds, and that
// a backlog of jobs is accepted. The bystander's queues are empty, and could therefore overdraw the storage quota.
func (s *tenants) wantRoomForOthers() {
	s.Helper()
	for s.touch(0); s.sinceLastWork() < 3*failureDelay; {
		time.Sleep(time.Second)
	}
	s.wantAccepted("b", resultsShape(3, 2<<10))
	const backlog = "backlog"
	_, err := s.producer.Define(s.Context(), backlog)
	for i := 0; i < 32 && err == nil; i++ {
		_, err = s.producer.Publish(s.Context(), client.Job(backlog, protocol.DefaultNamespace, backlog), fmt.Appendf(nil, "%-1024d", i))
	}
	s.must(err)
}

// wantAccepted checks that a run can start, and that it succeeds.
func (s *tenants) wantAccepted(application string, sh shape) {
	s.Helper()
	runs := s.start(application, 1, sh, healthy)
	if len(runs) == 0 {
		s.Errorf("got a refusal for the %s, want it accepted", sh.name)
	}
	s.wantPromisesKept(runs...)
}

// runRandomShapes starts runs of random shapes, of which up to two have a trouble. It may crash a router meanwhile, and
// returns the number of such faults.
func runRandomShapes(w *world) (faults int) {
	s, r := startTenants(w), w.random
	var runs []*shapedRun
	troubled, total := r.IntN(3), pick(r, 3, 6, 12)
	for _, i := range r.Perm(total) {
		sh, t := randomShape(r), healthy
		if i < troubled {
			sh, t = randomBacklogShape(r), pick(r, rejecting, exhausting, snoozing, unserved, paused, unapproved)
		}
		runs = append(runs, s.start(pick(r, "a", "b"), 1, sh, t)...)
		time.Sleep(pick(r, 0, 0, upTo(r, 3*time.Second)))
	}
	if faults = r.IntN(2); faults > 0 {
		router := s.instance(pick(r, "router-a", "router-b"))
		time.Sleep(upTo(r, 5*time.Second))
		s.touch(aftermath)
		router.crash()
		time.Sleep(upTo(r, longestFault))
		router.start()
	}
	s.wantPromisesKept(runs...)
	return faults
}
