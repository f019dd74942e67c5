//go:build integration

package polyglot_test

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/seaweed"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

const (
	blobPrefix = "apps/mixed/"
	largeSize  = 3_000_000
)

// mixedLanguages is a ring. The programs of each language send to the stages of the next one.
var mixedLanguages = []string{"go", "python", "typescript"}

// The subtests are sequential, because they share the blob store, which one of them disconnects.
func TestApp_SpansThreeLanguages(t *testing.T) { //nolint:tparallel // the cases share a blob store, which one of them disconnects
	t.Parallel()
	a := startMixedApp(t)
	t.Run("nested joins of large values", a.checkJoins)
	t.Run("once keys", a.checkOnceKeys)
	t.Run("store outage", a.checkOutage)
	t.Run("invalid references", a.checkInvalidReferences)
}

// mixedApp runs the application mixed for restricted users of a secured mesh. Each language has these stages:
//
//   - split emits a join of one echo and, above depth 1, another split.
//   - echo returns "GROUP:TEXT". Its senders do not know its group field, in which they pass their language.
//   - join returns the sorted "STAGE(RESULT)" of its members.
//   - grow returns a large text, or emits it to echo.
//   - links emits URLs to page and ids to row. Those two have once keys, and Go serves them.
type mixedApp struct {
	mesh     *secured.Mesh
	store    *seaweed.Server
	producer secured.User
	client   *client.Client
	workers  []*harness.Process
	goPart   string // the path of the program gomixed
}

func startMixedApp(t *testing.T) *mixedApp {
	t.Helper()
	a := &mixedApp{mesh: secured.Start(t), store: seaweed.Start(t), goPart: filepath.Join(t.TempDir(), "gomixed")}
	build := exec.CommandContext(t.Context(), "go", "build", "-buildvcs=false", "-ldflags=-s -w", "-tags=integration", "-o", a.goPart, "./gomixed")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	restrictions := wire.Restrictions{Applications: []string{"mixed"}}
	worker := a.mesh.AddUser(t, "worker", wire.RoleWorker, restrictions)
	a.producer = a.mesh.AddUser(t, "producer", wire.RoleProducer, restrictions)
	for _, language := range mixedLanguages {
		p := harness.Program(t, language, a.configure(appWorker(t, language, "mixed"), worker))
		p.AwaitOutput(workerIsReady)
		a.workers = append(a.workers, p)
	}
	var err error
	if a.client, err = client.Connect(t.Context(), a.mesh.NATS(), client.Auth(a.producer.Auth)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { a.client.Close(context.WithoutCancel(t.Context())) })
	return a
}

func (a *mixedApp) configure(cmd *exec.Cmd, user secured.User) *exec.Cmd {
	if cmd.Args[0] == os.Args[0] { // the test binary has the Go parts of the other applications
		cmd = exec.Command(a.goPart, user.Name)
	}
	cmd.Env = slices.Concat(cmd.Environ(), a.store.Env(), []string{
		"WAYBILL_NATS=" + a.mesh.NATS(), "NATS_NKEY=" + user.Auth.NKey, "NATS_CA=" + user.Auth.CA,
		"BLOBS=s3://" + seaweed.Bucket + "/" + blobPrefix,
	})
	return cmd
}

// produce starts a split of depth 3 with a final join, and returns the result that the producer prints.
func (a *mixedApp) produce(t *testing.T, language, text string) string {
	t.Helper()
	stdout, err := os.Create(filepath.Join(t.TempDir(), "result"))
	if err != nil {
		t.Fatal(err)
	}
	defer stdout.Close()
	cmd := a.configure(appProducer(t, language, "mixed"), a.producer)
	cmd.Stdin = strings.NewReader(text)
	if code := harness.ProgramWithStdout(t, language+" producer", cmd, stdout).Exit(2 * harness.Timeout); code != 0 {
		t.Fatalf("got exit code %d from the %s producer, want 0", code, language)
	}
	return string(readFiles(t, filepath.Dir(stdout.Name()), "result")["result"])
}

// start starts a run with the given payloads by stage, and returns its id. It adds neither once keys nor references.
func (a *mixedApp) start(t *testing.T, payloads map[string][][]byte) string {
	t.Helper()
	id := "mixed-" + rand.Text()
	var input []client.Message
	for stage, all := range payloads {
		for _, data := range all {
			input = append(input, client.Message{To: client.Queue(id, "mixed."+stage), Data: data})
		}
	}
	if _, err := a.client.StartExecution(t.Context(), id, client.Start{Input: input}); err != nil {
		t.Fatal(err)
	}
	return id
}

func (a *mixedApp) await(t *testing.T, id string, want protocol.ExecutionState) client.ExecutionStatus {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()
	status, err := a.client.WaitExecution(ctx, id)
	if err != nil || status.State != want {
		t.Fatalf("got the status %+v and the error %v, want the state %s", status, err, want)
	}
	return status
}

func (a *mixedApp) checkJoins(t *testing.T) {
	for i, language := range mixedLanguages {
		// Each run has its own text, so that it cannot read the objects of another producer.
		text := language + strings.Repeat("ä<\"\n✓🙂", largeSize/12)
		got := strings.ReplaceAll(a.produce(t, language, text), text, "TEXT")
		want := fmt.Sprintf("join_%[3]s(echo_%[3]s(%[2]s:TEXT) join_%[1]s(echo_%[1]s(%[3]s:TEXT) join_%[2]s(echo_%[2]s(%[1]s:TEXT))))",
			language, mixedLanguages[(i+1)%3], mixedLanguages[(i+2)%3])
		if got != want {
			t.Errorf("%s producer: got %.500s, want %s", language, got, want)
		}
	}
}

// checkOnceKeys sends each value from all SDKs, and also without a key, which the mesh then derives.
func (a *mixedApp) checkOnceKeys(t *testing.T) {
	urls := []string{"https://example.com/?a=<b>&c", "a b", "ä🙂", "line\n", "sha256:a", strings.Repeat("a", 256), strings.Repeat("a", 257)}
	ids := []int64{0, -1, 1 << 53, 1<<53 + 1}
	payloads := map[string][][]byte{}
	for _, url := range urls {
		payloads["page"] = append(payloads["page"], encode(object{"url": url}))
	}
	for _, id := range ids {
		payloads["row"] = append(payloads["row"], encode(object{"id": id}))
	}
	// Each language also has one URL and one id of its own. The mesh derives no key from "", so only the SDKs send it.
	for i, language := range mixedLanguages {
		links := object{"urls": append([]string{language, ""}, urls...), "ids": append([]int64{int64(i + 1)}, ids...)}
		payloads["links_"+language] = [][]byte{encode(links)}
	}
	got := map[string]int{}
	for _, route := range a.await(t, a.start(t, payloads), protocol.ExecutionSucceeded).Routes {
		got[route.Route] = int(route.Acknowledged)
	}
	if pages, rows := len(urls)+4, len(ids)+3; got["mixed.page"] != pages || got["mixed.row"] != rows {
		t.Errorf("got the acknowledgments %v, want %d pages and %d rows", got, pages, rows)
	}
}

// checkOutage makes each language read arguments, write a result and write a follow-up while the store is unreachable.
func (a *mixedApp) checkOutage(t *testing.T) {
	args := encode(object{"size": 1, "emits": false})
	a.store.Put(blobPrefix+blobName(args), args)
	a.store.Proxy.Partition()
	defer a.store.Proxy.Heal()
	var runs []string
	for _, language := range mixedLanguages {
		runs = append(runs, a.start(t, map[string][][]byte{"grow_" + language: {blobReference(blobName(args), len(args))}}))
	}
	awaitEach := func(what string, ids []string, holds func(protocol.ExecutionStatus) bool) {
		for _, id := range ids {
			harness.Await(t, what, func() bool {
				status, err := a.client.ExecutionStatus(t.Context(), id)
				return err == nil && status.Acknowledged == 0 && holds(status)
			})
		}
	}
	awaitEach("a snooze after a failed read", runs, func(s protocol.ExecutionStatus) bool { return s.Delayed == 1 })
	for _, language := range mixedLanguages {
		for _, emits := range []bool{false, true} {
			runs = append(runs, a.start(t, map[string][][]byte{"grow_" + language: {encode(object{"size": largeSize, "emits": emits})}}))
		}
	}
	awaitEach("an upload in progress", runs[len(mixedLanguages):], func(s protocol.ExecutionStatus) bool { return s.InFlight == 1 })
	for _, worker := range a.workers {
		worker.AwaitOutput(regexp.MustCompile("blob store is unavailable"))
	}
	a.store.Proxy.Heal()
	for _, id := range runs {
		if status := a.await(t, id, protocol.ExecutionSucceeded); status.FailedAttempts != 0 {
			t.Errorf("got the routes %+v, want no failed attempt", status.Routes)
		}
	}
}

// All objects hold valid arguments, so a worker that omitted a check would succeed.
func (a *mixedApp) checkInvalidReferences(t *testing.T) {
	original, other := encode(object{"text": "one", "tenant": "test"}), encode(object{"text": "two", "tenant": "test"})
	a.store.Put(blobPrefix+blobName(original), other)
	a.store.Put(blobPrefix+blobName(other), other)
	a.store.Put("apps/secret/"+blobName(other), other)
	for name, c := range map[string]struct {
		payload   []byte
		wantError string
	}{
		"corrupt object": {blobReference(blobName(original), len(original)), "checksum"},
		"wrong size":     {blobReference(blobName(other), len(other)-1), "checksum"},
		"huge size":      {blobReference(blobName(other), 1<<40), "checksum"},
		"other prefix":   {blobReference("../secret/"+blobName(other), len(other)), "malformed"},
	} {
		for _, language := range mixedLanguages {
			status := a.await(t, a.start(t, map[string][][]byte{"echo_" + language: {c.payload}}), protocol.ExecutionFailed)
			if status.FailedAttempts != 1 || len(status.Failures) != 1 || !strings.Contains(status.Failures[0].Error, c.wantError) {
				t.Errorf("%s in %s: got %d attempts and %+v, want one rejection with %q", name, language, status.FailedAttempts, status.Failures, c.wantError)
			}
		}
	}
}

func blobName(data []byte) string { return fmt.Sprintf("%x", sha256.Sum256(data)) }

// blobReference returns a payload that also has the group field of echo.
func blobReference(name string, size int) []byte {
	return fmt.Appendf(nil, `{"$waybill_blob":{"sha256":%q,"size":%d},"tenant":"test"}`, name, size)
}
