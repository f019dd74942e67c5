//go:build integration

package skew_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/test/deploy/skew/backlog/level7"
	"github.com/waybill-mq/waybill/test/harness"
)

// The filters of the two offline members of the consumer group "sorters".
const (
	smallFilter = `{"input.n":{"$lt":10}}`
	largeFilter = `{"input.n":{"$gt":90}}`
)

// level7Manifest is the part of a manifest that describes the state of level 7.
type level7Manifest struct {
	Ticks        level7.Ticks `json:"ticks"`
	FinishedJobs []string     `json:"finished_jobs"`
	// The headers of two console sessions.
	OpenSession  http.Header `json:"open_session"`
	EndedSession http.Header `json:"ended_session"`
}

// level7Saver adds the state that format level 7 has introduced to a mesh.
type level7Saver struct {
	*savedMesh
	level7Manifest

	filler string // the program backlog/cmd/level7
}

// fill runs a step of the filler, and returns its output.
func (s *level7Saver) fill(step string) string {
	return s.output(exec.CommandContext(s.t.Context(), s.filler, s.url, s.key("worker"), step))
}

// historyLimits is the configuration under which a shard keeps only 64 KiB of results, and of finished runs, in its ledger.
const historyLimits = "limits: {storage_bytes: 12582912}\n"

// addHistory moves results and finished runs to the history. The mesh must have historyLimits and two shards, and no other
// results or runs. serviceKey is a key file of the role service.
func (s *level7Saver) addHistory(serviceKey string) {
	login, err := natsauth.Options{NKey: serviceKey}.NATS()
	must(s.t, err)
	nc, err := nats.Connect(s.url, login...)
	must(s.t, err)
	defer nc.Close()
	js, err := jetstream.New(nc)
	must(s.t, err)
	awaitShards := func(what string, n uint64) {
		harness.Await(s.t, what+" have moved to the history", func() bool {
			stream, err := js.Stream(s.t.Context(), layout.HistoryStream)
			return err == nil && stream.CachedInfo().State.NumSubjects == n
		})
	}
	s.FinishedJobs = strings.Fields(s.fill("jobs"))
	awaitShards("results", 1)
	s.fill("runs")
	awaitShards("runs", 2)
}

// addWork adds all state except the history. The declared schedules first tick at nextTick. It returns a worker, which must
// keep running until the mesh has stopped.
func (s *level7Saver) addWork(nextTick time.Time) *harness.Process {
	s.addUsers()
	s.addFeed()
	s.fill("old")
	s.do("queue pause seven.sort")
	s.do("queue pause seven.rank")
	s.do("schedule pause seven.dropped")
	s.Ticks = level7.Ticks{Past: s.addFailingTicks(), Next: nextTick}
	s.addSubscribers()
	ticks, err := json.Marshal(s.Ticks)
	must(s.t, err)
	worker := harness.Program(s.t, "level7", exec.Command(s.filler, s.url, s.key("worker"), "new", string(ticks)))
	worker.AwaitOutput(regexp.MustCompile(`filled`))
	s.do("queue resume seven.sort")
	s.do("queue resume seven.rank")
	s.do("schedule pause seven.paused")
	s.do("schedule trigger seven.paused --id incident")
	s.do("queue purge purged/seven.count --yes")
	harness.Await(s.t, "the job of the tenant is a dead letter", func() bool { return strings.Contains(s.do("dlq ls --label tenant=gone --json"), "seven.note") })
	s.do("dlq discard --label tenant=gone --yes")
	return worker
}

// requireHeldEnding fails the test if the on_end job of the run "held" has been released, which a check cannot detect.
func (s *level7Saver) requireHeldEnding() {
	var queues []wire.QueueInfo
	s.read("queue ls", &queues)
	if !slices.ContainsFunc(queues, func(q wire.QueueInfo) bool { return q.Queue == "/jobs/seven.ended" && q.Ready == 1 }) {
		s.t.Fatalf("got the queues %+v, want only the on_end job of the dead letter in seven.ended", queues)
	}
}

// addUsers adds a user of the role metrics, and logs the user "viewer" out of one of two console sessions.
func (s *level7Saver) addUsers() {
	s.do("user add prometheus --role metrics")
	s.do("user add viewer --role viewer")
	s.OpenSession, s.EndedSession = s.logIn("viewer"), s.logIn("viewer")
	s.request(http.MethodDelete, sessionPath, s.EndedSession, http.StatusNoContent)
}

const sessionPath = "/console/session"

// logIn starts a console session, and returns the headers of its requests.
func (s *level7Saver) logIn(user string) http.Header {
	header, body := s.request(http.MethodPost, sessionPath, s.bearer(user), http.StatusOK)
	var session struct {
		Key string `json:"key"`
	}
	must(s.t, json.Unmarshal(body, &session))
	cookie, _, _ := strings.Cut(header.Get("Set-Cookie"), ";")
	return http.Header{"Cookie": {cookie}, "Waybill-Session-Key": {session.Key}}
}

// addFeed adds a schedule that publishes to a run, which has succeeded and was pruned.
func (s *level7Saver) addFeed() {
	s.do("pub queue fed/feed.rows row")
	s.do("schedule add --queue fed/feed.rows feed", level7.Never, "row")
	s.do("work fed/feed.rows --count 1")
	s.do("execution close fed")
	s.do("execution wait fed")
	s.do("execution prune --application feed --older-than 0s --yes")
}

// addFailingTicks adds two schedules whose first tick is refused, and returns that tick once it has passed. Another
// application has the run id of "salted", which ticks again an hour later. The queue of "stuck" is missing, and the schedule
// is paused during its second tick.
func (s *level7Saver) addFailingTicks() time.Time {
	const margin = 10 * time.Second // for the commands that must precede a tick
	s.do("queue define missing")
	tick := time.Now().UTC().Add(margin).Truncate(time.Second)
	if tick.Add(margin).Minute() != tick.Minute() { // one expression must match both ticks of "stuck"
		tick = tick.Add(margin).Truncate(time.Minute)
	}
	s.do("pub queue " + scheduledID("seven-salted", tick) + "/other.rows row")
	s.do("execution cancel --yes", scheduledID("seven-salted", tick))
	s.do("schedule add --start seven.count salted", fmt.Sprintf("%d %d %d,%d * * *", tick.Second(), tick.Minute(), tick.Hour(), tick.Add(time.Hour).Hour()), `{"n": 8}`)
	s.do("schedule add --queue missing --function none stuck", fmt.Sprintf("%d,%s", tick.Add(margin).Second(), level7.Daily(tick)))
	s.do("queue rm missing --yes")
	s.requireBefore(tick)
	harness.Await(s.t, "the tick has failed", func() bool { return s.schedules()["stuck"].Failing })
	s.do("schedule pause stuck")
	s.requireBefore(tick.Add(margin))
	harness.Wait(s.t, time.Until(tick.Add(margin)))
	s.do("schedule resume stuck")
	harness.Await(s.t, "the salted run has started", func() bool { return s.schedules()["salted"].LastRun.Equal(tick) })
	return tick
}

func (s *level7Saver) requireBefore(tick time.Time) {
	s.t.Helper()
	if time.Now().After(tick) {
		s.t.Fatalf("a command has missed the tick at %v, and nothing was saved: try again on an idle machine", tick)
	}
}

// addSubscribers leaves offline subscribers with the default retention, and publishes 1, 50 and 99 to the topic "numbers".
func (s *level7Saver) addSubscribers() {
	var subscribers []*harness.Process
	for _, args := range []string{
		"numbers --id=ledger --name=saved",
		"numbers --consumer-group=sorters --id=small --filter=" + smallFilter,
		"numbers --consumer-group=sorters --id=large --filter=" + largeFilter,
		wire.TopicWorkersChanged + " --consumer-group=watchers",
	} {
		subscribers = append(subscribers, harness.Program(s.t, args, s.command("worker", "observe --concurrency=0 "+args)))
	}
	harness.Await(s.t, "the subscribers are bound", func() bool {
		observers, consumers := s.observers("numbers"), s.observers(wire.TopicWorkersChanged)[workerWatchers].Consumers
		return observers[stableObserver].Consumers == 1 && observers[filteredGroup].Consumers == 2 && consumers == 1
	})
	terminate(s.t, subscribers...)
	for _, n := range []int{1, 50, 99} {
		s.do(fmt.Sprintf(`pub topic numbers {"n":%d}`, n))
	}
}
