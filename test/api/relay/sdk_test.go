//go:build integration

package relay_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	_ "github.com/jackc/pgx/v5/stdlib" // the database/sql driver
	"go.opentelemetry.io/otel/propagation"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
)

// Each SDK runs the same two transactions with each of its drivers. The first publishes a message and rolls back.
// The second has two invalid publishes and then three valid ones, and commits. checkMessages lists their options.
const (
	traceID     = "4bf92f3577b34da6a3ce929d0e0e4736"
	traceparent = "00-" + traceID + "-00f067aa0ba902b7-01"
)

var (
	pythonDrivers = []string{"psycopg[binary]==3.3.11", "psycopg2-binary==2.9.13", "asyncpg==0.32.0", "django==5.2.20"}
	pgPackages    = []string{"pg@8.23.1"}
)

type publishFunc func(ctx context.Context, to client.Destination, data []byte, opts ...client.PublishOption) (string, error)

func bind[R any](execute func(context.Context, string, ...any) (R, error)) publishFunc {
	return func(ctx context.Context, to client.Destination, data []byte, opts ...client.PublishOption) (string, error) {
		return client.PublishTx(ctx, execute, to, data, opts...)
	}
}

// runGo runs the two transactions and returns the handle of the job.
func runGo(t *testing.T, driver string, inTransaction func(func(publishFunc) error) error) (id string) {
	t.Helper()
	ctx := propagation.TraceContext{}.Extract(t.Context(), propagation.MapCarrier{"traceparent": traceparent})
	errRollback, job := errors.New("roll back"), client.Job("default", "shop", "mail::send")
	if err := inTransaction(func(publish publishFunc) error {
		_, err := publish(ctx, client.Queue("e", "r"), []byte("rolled back"))
		return errors.Join(err, errRollback)
	}); err.Error() != errRollback.Error() {
		t.Fatal(err)
	}
	if err := inTransaction(func(publish publishFunc) (err error) {
		_, notJSON := publish(ctx, job, []byte("NaN"))
		_, reserved := publish(ctx, job, nil, client.Header("Nats-X", "1"))
		_, notText := publish(ctx, job, nil, client.Header("a", "\xff"))
		if protocol.CodeOf(notJSON) != protocol.CodeInvalidArgs || protocol.CodeOf(reserved) != protocol.CodeReservedHeader || protocol.CodeOf(notText) != protocol.CodeInvalidArgs {
			t.Errorf("got %v, %v and %v, want INVALID_ARGS, RESERVED_HEADER and INVALID_ARGS", notJSON, reserved, notText)
		}
		id, err = publish(ctx, job, fmt.Appendf(nil, "%q", driver), client.JobReceipt("r-1"), client.UniqueKey(driver), client.Replace())
		_, queueErr := publish(ctx, client.Queue("e", "r"), []byte{0, 0xff, '\\'}, client.MessageGroup("g"), client.Priority(7), client.Header("note", `ü"'%s`),
			client.Delay(time.Millisecond), client.TTL(time.Hour))
		_, topicErr := publish(ctx, client.Topic("orders.created"), nil, client.DedupID(driver))
		return errors.Join(err, queueErr, topicErr)
	}); err != nil {
		t.Fatal(err)
	}
	return id
}

func (s *site) runDatabaseSQL(t *testing.T, driver string) string {
	db, err := sql.Open("pgx", s.url)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	return runGo(t, driver, func(body func(publishFunc) error) error {
		tx, err := db.BeginTx(t.Context(), nil)
		if err != nil {
			return err
		}
		if err := body(bind(tx.ExecContext)); err != nil {
			return errors.Join(err, tx.Rollback())
		}
		return tx.Commit()
	})
}

func (s *site) runPgx(t *testing.T, driver string) string {
	return runGo(t, driver, func(body func(publishFunc) error) error {
		return pgx.BeginFunc(t.Context(), s.db, func(tx pgx.Tx) error { return body(bind(tx.Exec)) })
	})
}

func (s *site) runPython(t *testing.T, driver string) string {
	return output(t, harness.PythonSDKWith(t, pythonDrivers, "testdata/publish.py", driver, s.url, traceparent))
}

func (s *site) runTypeScript(t *testing.T, driver string) string {
	return output(t, exec.Command("node", harness.TypeScript(t, "testdata/publish.ts", pgPackages...), driver, s.url, traceparent))
}

func output(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	var stdout strings.Builder
	if code := harness.ProgramWithStdout(t, "the application", cmd, &stdout).Exit(harness.Timeout); code != 0 {
		t.Fatalf("got exit code %d, want 0", code)
	}
	return strings.TrimSpace(stdout.String())
}

func TestSDKs_PublishOnlyOnCommit(t *testing.T) {
	s := newSite(t)
	c, queue, jobs, events := s.mesh.Connect(), s.work("r"), make(inbox, 100), make(inbox, 100)
	_, err := c.Handle(t.Context(), "shop", "mail::send", func(ctx context.Context, _ []byte) ([]byte, error) {
		return nil, jobs.handle(ctx, client.JobFromContext(ctx))
	})
	if _, observeErr := c.Observe(t.Context(), "orders.created", events.handle); err != nil || observeErr != nil {
		t.Fatal(err, observeErr)
	}
	s.startRelay()
	for driver, run := range map[string]func(*testing.T, string) string{
		"sql": s.runDatabaseSQL, "pgx": s.runPgx, "pg": s.runTypeScript,
		"psycopg": s.runPython, "psycopg2": s.runPython, "django": s.runPython, "psycopg-async": s.runPython, "asyncpg": s.runPython,
	} {
		t.Run(driver, func(t *testing.T) {
			handle := run(t, driver)
			job := harness.Receive(t, "the job", jobs)
			if want := "job.default." + job.ID; handle != want {
				t.Errorf("got the handle %q, want %q", handle, want)
			}
			id := clientwire.DedupMessageID + job.ID
			checkMessages(t, driver, job, harness.Receive(t, "the message", queue), harness.Receive(t, "the event", events))
			for to, id := range map[client.Destination]string{client.Job("default", "shop", "mail::send"): id, client.Topic("orders.created"): driver} {
				if receipt, err := c.Publish(t.Context(), to, nil, client.DedupID(id)); err != nil || !receipt.Duplicate {
					t.Errorf("publishing with the id %q: got %+v and %v, want a duplicate", id, receipt, err)
				}
			}
		})
	}
	s.awaitRows()
}

func checkMessages(t *testing.T, driver string, job, message, event *client.Delivery) {
	t.Helper()
	got := fmt.Sprintf("%s %s %x %s %d %s %q", job.Data, job.Header(protocol.HeaderReceipt), message.Data, message.Group, message.Priority, message.Header("note"), event.Data)
	if want := fmt.Sprintf(`%q r-1 00ff5c g 7 ü"'%%s ""`, driver); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if left := time.Until(message.ExpiresAt()); left > time.Hour+time.Second || left < time.Hour-harness.Timeout {
		t.Errorf("got an expiry in %v, want about one hour", left)
	}
	for _, d := range []*client.Delivery{job, message, event} {
		if got := d.Header(protocol.HeaderTraceparent); !strings.Contains(got, traceID) {
			t.Errorf("got the traceparent %q, want the trace %s", got, traceID)
		}
	}
}
