//go:build integration

// Package relay_test tests `waybill relay` and the SDKs' transactional publishes on PostgreSQL.
package relay_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/repo"
)

func TestMain(m *testing.M) { harness.Main(m) }

// site is a mesh and a database with the outbox table.
type site struct {
	t        *testing.T
	mesh     *harness.Mesh
	postgres *harness.Postgres
	url      string
	db       *pgxpool.Pool
}

func newSite(t *testing.T, meshArgs ...string) *site {
	t.Helper()
	return newSiteOn(t, harness.Start(t, meshArgs...))
}

func newSiteOn(t *testing.T, mesh *harness.Mesh) *site {
	t.Helper()
	s := &site{t: t, mesh: mesh, postgres: harness.StartPostgres(t)}
	s.url = s.postgres.URL("postgres")
	var err error
	if s.db, err = pgxpool.New(t.Context(), s.url+"?pool_max_conns=40"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.db.Close)
	s.exec(s.run("relay", "--print-schema"))
	return s
}

func (s *site) run(args ...string) string {
	s.t.Helper()
	got := s.mesh.Run(args...)
	if got.Code != 0 {
		s.t.Fatalf("waybill %v: got %+v, want exit code 0", args, got)
	}
	return got.Stdout
}

func (s *site) exec(sql string, args ...any) {
	s.t.Helper()
	if _, err := s.db.Exec(s.t.Context(), sql, args...); err != nil {
		s.t.Fatalf("%s: %v", sql, err)
	}
}

var started = regexp.MustCompile("relay started")

func (s *site) startRelay(args ...string) *harness.Process {
	s.t.Helper()
	p := s.mesh.Spawn(append([]string{"relay", "--database", s.url}, args...)...)
	p.AwaitOutput(started)
	return p
}

// insert adds rows with plain SQL. Each name is a payload of the form NAME or NAME@GROUP.
func (s *site) insert(destination string, names ...string) {
	s.t.Helper()
	s.exec(`INSERT INTO waybill_outbox (destination, payload, message_group)
		SELECT $1, convert_to(name, 'UTF8'), NULLIF(split_part(name, '@', 2), '') FROM unnest($2::text[]) name`, destination, names)
}

// awaitRows waits until the table has exactly these rows, each given as its payload and the code of any error.
func (s *site) awaitRows(want ...string) {
	s.t.Helper()
	var got []string
	defer func() {
		if !slices.Equal(got, want) {
			s.t.Logf("the table has %.200q", got)
		}
	}()
	harness.Await(s.t, fmt.Sprintf("the table has the rows %q", want), func() bool {
		rows, _ := s.db.Query(s.t.Context(), `SELECT concat_ws(' ', encode(payload, 'escape'), split_part(error, ':', 1)) FROM waybill_outbox ORDER BY id LIMIT 100`)
		var err error
		got, err = pgx.CollectRows(rows, pgx.RowTo[string])
		return err == nil && slices.Equal(got, want)
	})
}

// inbox receives deliveries.
type inbox chan *client.Delivery

func (in inbox) handle(_ context.Context, d *client.Delivery) error {
	in <- d
	return nil
}

// work consumes a route of the execution e, one message at a time.
func (s *site) work(route string) inbox {
	s.t.Helper()
	in := make(inbox, 1000)
	if _, err := s.mesh.Connect().Work(s.t.Context(), "e", route, in.handle, client.Concurrency(1)); err != nil {
		s.t.Fatal(err)
	}
	return in
}

func (in inbox) want(t *testing.T, payloads ...string) {
	t.Helper()
	for _, want := range payloads {
		if got := string(harness.Receive(t, want, in).Data); got != want {
			t.Fatalf("got the message %q, want %q", got, want)
		}
	}
}

// guideSQL returns the statement in the guide that starts with prefix.
func guideSQL(t *testing.T, prefix string) string {
	t.Helper()
	guide, err := os.ReadFile(repo.Path("docs/how-to/transactions.md"))
	statement := regexp.MustCompile(`(?m)^` + prefix + `[^;]*;`).Find(guide)
	if statement == nil {
		t.Fatalf("the guide has no statement that starts with %s (%v)", prefix, err)
	}
	return string(statement)
}

func TestRefusedRow_BlocksOnlyItsGroupUntilFixedOrDeleted(t *testing.T) {
	s := newSite(t)
	in := s.work("r")
	s.run("queue", "define", "mail", "--group-field", "tenant")
	s.exec(`INSERT INTO waybill_outbox (destination, function, payload) VALUES ('/jobs/mail', 'send', '{}')`)
	s.insert("/queue/e/r", "1@a", "2@a", "3@b", "4", "5@a", "6", "7@b", "8@c", "9@c")
	s.insert("/queue/e/invalid name", "x")
	// Only the mesh refuses the first of these headers, and the relay refuses the second.
	s.exec(`UPDATE waybill_outbox SET headers = '{"Waybill-Priority": 256}' WHERE payload IN ('2@a', '4')`)
	s.exec(`UPDATE waybill_outbox SET headers = '{"Status": "x"}' WHERE payload = '8@c'`)
	s.startRelay()
	s.startRelay()
	in.want(t, "1@a", "3@b", "6", "7@b")
	s.insert("/queue/e/r", "10@a", "11")
	in.want(t, "11")
	s.awaitRows("{} INVALID_ARGS", "2@a INVALID_ARGS", "4 INVALID_ARGS", "5@a", "8@c RESERVED_HEADER", "9@c", "x INVALID_NAME", "10@a")
	s.exec(guideSQL(t, "SELECT id"))

	s.run("queue", "define", "mail", "--type", "concurrent")
	s.exec(guideSQL(t, "UPDATE waybill_outbox SET error"))
	s.exec(`UPDATE waybill_outbox SET headers = '{}', error = NULL WHERE payload = '2@a'`)
	in.want(t, "2@a", "5@a", "10@a")
	s.exec(`DELETE FROM waybill_outbox WHERE error IS NOT NULL`)
	in.want(t, "9@c")
	s.awaitRows()
	if got := s.mesh.QueueNamed("/jobs/mail").Ready; got != 1 {
		t.Errorf("got %d jobs, want the retried one", got)
	}
}

func TestUndefinedQueue_KeepsItsRowsUntilItIsDefined(t *testing.T) {
	s := newSite(t)
	s.exec(`INSERT INTO waybill_outbox (destination, function, payload) VALUES ('/jobs/mail', 'send', '1'), ('/jobs/mail', 'send', '2')`)
	s.startRelay().AwaitOutput(regexp.MustCompile("retrying.*NOT_FOUND"))
	s.awaitRows("1", "2")
	s.run("queue", "define", "mail", "--max-priority", "5")
	s.awaitRows()
	if got := s.mesh.QueueNamed("/jobs/mail").Ready; got != 2 {
		t.Errorf("got %d jobs, want 2", got)
	}
}

func TestFullQueue_KeepsItsRowsAndDelaysNoOther(t *testing.T) {
	s := newSite(t, "--config", harness.WriteConfig(t, "limits:\n  queue_messages: 2\n"))
	in := s.work("r")
	names := make([]string, 600) // more than one batch
	for i := range names {
		names[i] = strconv.Itoa(i)
	}
	s.insert("/queue/e/full", names...)
	s.startRelay().AwaitOutput(regexp.MustCompile("QUOTA_EXCEEDED"))
	s.insert("/queue/e/r", "other")
	in.want(t, "other")
	s.exec(`DELETE FROM waybill_outbox WHERE id > 20 AND error IS NULL`)
	s.awaitRows(names[2:20]...)
	s.work("full").want(t, names[:20]...)
	s.awaitRows()
}

func TestRelay_IsWokenByCommitOrByPolling(t *testing.T) {
	s := newSite(t)
	in := s.work("r")
	relay := s.startRelay("--poll-interval", "24h")
	for range 2 { // the second time on a new connection
		harness.Await(t, "the relay listens", func() bool {
			return s.db.QueryRow(t.Context(), `SELECT FROM pg_stat_activity WHERE query LIKE 'LISTEN%' AND state = 'idle'`).Scan() == nil
		})
		start := time.Now()
		s.insert("/queue/e/r", "notified")
		in.want(t, "notified")
		t.Logf("from insert to handler: %v", time.Since(start))
		s.exec(`SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE query LIKE 'LISTEN%'`)
	}
	relay.Terminate()
	if relay.Exit(harness.Timeout) != 0 || strings.Contains(relay.Output(), harness.PostgresPassword) {
		t.Errorf("got the output %q, want exit code 0 and no password", relay.Output())
	}
	s.exec(`DROP TRIGGER waybill_outbox_notify ON waybill_outbox`)
	s.startRelay("--poll-interval", "50ms")
	for _, name := range []string{"first", "second"} {
		s.insert("/queue/e/r", name)
		in.want(t, name)
	}
}

func TestRelay_KeepsRowsApartAcrossTablesAndSequenceResets(t *testing.T) {
	s := newSite(t)
	in := s.work("r")
	s.exec("CREATE SCHEMA other; SET LOCAL search_path = other;" + strings.Repeat(s.run("relay", "--print-schema"), 2))
	s.startRelay()
	s.startRelay("--database", s.url+"?search_path=other")
	for _, table := range []string{"waybill_outbox", "other.waybill_outbox", "waybill_outbox"} {
		s.exec("TRUNCATE " + table + " RESTART IDENTITY; INSERT INTO " + table + " (destination, payload) VALUES ('/queue/e/r', 'same')")
		in.want(t, "same")
	}
}

func TestRelay_TakesOverFromFrozenRelay(t *testing.T) {
	s := newSite(t)
	in := s.work("r")
	frozen := s.startRelay()
	s.mesh.Process().Pause() // keeps the relay inside its transaction
	s.insert("/queue/e/r", "1@a", "2@a")
	harness.Await(t, "the relay holds the lock", func() bool {
		return s.db.QueryRow(t.Context(), `SELECT FROM pg_locks WHERE locktype = 'advisory'`).Scan() == nil
	})
	frozen.Pause()
	s.mesh.Process().Resume()
	s.startRelay()
	in.want(t, "1@a", "2@a")
	frozen.Resume()
	frozen.AwaitOutput(regexp.MustCompile("failed to publish rows"))
	s.insert("/queue/e/r", "3@a")
	in.want(t, "3@a")
}

func TestRelay_ChecksItsSetupAndWaitsForBothSides(t *testing.T) {
	s := newSite(t)
	s.exec(`CREATE ROLE relay LOGIN PASSWORD 'S3cret /@'; GRANT SELECT, UPDATE ON waybill_outbox TO relay`)
	secrets := t.TempDir()
	if err := os.WriteFile(filepath.Join(secrets, "password"), []byte("S3cret /@\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	limited := "postgres://relay:{file:password}@" + s.postgres.Address + "/postgres"
	for url, want := range map[string]string{
		s.url + "?search_path=other": "NOT_FOUND", s.postgres.URL("missing"): "NOT_FOUND", limited: "FORBIDDEN",
		strings.Replace(s.url, "@", "-wrong@", 1): "FORBIDDEN", "host=localhost password=S3cret": "INVALID_ARGS",
	} {
		got := s.mesh.Run("relay", "--database", url, "--database-secrets", secrets)
		if got.Code == 0 || !strings.Contains(got.Stderr, want) || strings.Contains(got.Stderr, "S3cret") {
			t.Errorf("%s: got %+v, want %s without the password", url, got, want)
		}
	}

	s.exec(`GRANT DELETE ON waybill_outbox TO relay`)
	s.exec(guideSQL(t, "INSERT INTO"))
	s.run("queue", "define", "mail")
	s.mesh.Kill()
	s.postgres.Crash()
	relay := s.mesh.Spawn("relay", "--database", limited, "--database-secrets", secrets)
	relay.AwaitOutput(regexp.MustCompile("cannot use the database"))
	s.postgres.Start()
	relay.AwaitOutput(regexp.MustCompile("failed to connect to the mesh"))
	s.mesh.Restart()
	s.awaitRows()
}
