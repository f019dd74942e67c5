package relay

import (
	"cmp"
	"context"
	_ "embed" // for Schema
	"errors"
	"fmt"
	"net/url"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/waybill-mq/waybill/internal/security/secretref"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/redact"
)

// Schema is the SQL script that creates the outbox table. Running it again changes nothing.
//
//go:embed schema.sql
var Schema string

// maxBatchBytes is the total payload size after which a batch ends.
const maxBatchBytes = 4 << 20

const (
	// beginClaim sets READ COMMITTED so that rows are read after the lock is taken. The timeout frees the lock
	// of a frozen or disconnected relay, and must exceed claimTimeout. The planner settings select the primary
	// key even if the statistics describe an empty table.
	beginClaim = `BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL idle_in_transaction_session_timeout = '30s';
SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off`

	lockDestination = `SELECT pg_try_advisory_xact_lock('waybill_outbox'::regclass::oid::int, hashtext($1))`

	// selectRows has no cursor, because transactions do not commit in the order of their ids.
	selectRows = `SELECT id, coalesce(namespace, ''), coalesce(function, ''), payload, coalesce(message_group, ''), dedup_id, created_at,
	(SELECT jsonb_object_agg(key, value) FROM jsonb_each_text(jsonb_strip_nulls(headers)))
FROM (SELECT *, sum(octet_length(payload)) OVER (ORDER BY id) - octet_length(payload) AS bytes_before FROM (
	SELECT * FROM waybill_outbox o WHERE destination = $1 AND error IS NULL AND NOT EXISTS (
		SELECT FROM waybill_outbox r WHERE r.error IS NOT NULL AND r.destination = $1 AND r.message_group = o.message_group AND r.id < o.id OFFSET 0)
	ORDER BY id LIMIT $2 FOR UPDATE) locked) sized
WHERE bytes_before < $3 ORDER BY id`

	deleteRows = `DELETE FROM waybill_outbox WHERE destination = $1 AND id = ANY($2)`
	refuseRow  = `UPDATE waybill_outbox SET error = $3 WHERE destination = $1 AND id = $2`

	// selectDestinations reads one index entry per destination, whereas DISTINCT would read the whole backlog.
	selectDestinations = `WITH RECURSIVE found AS (
	SELECT min(destination) AS name FROM waybill_outbox WHERE error IS NULL
	UNION ALL
	SELECT (SELECT min(destination) FROM waybill_outbox WHERE error IS NULL AND destination > name) FROM found WHERE name IS NOT NULL)
SELECT name FROM found WHERE name IS NOT NULL`
)

// Table is the table waybill_outbox in one PostgreSQL database. It is safe for concurrent use.
type Table struct {
	pool *pgxpool.Pool
}

// OpenTable returns the table in the database at a postgres:// URL, without connecting to it. Secret references
// in the URL's password are resolved for each new connection. It returns INVALID_ARGS if the URL is invalid.
func OpenTable(ctx context.Context, address string, secrets secretref.Resolver) (*Table, error) {
	config, err := parseURL(address, secrets)
	if err != nil {
		return nil, err
	}
	config.MaxConns = maxClaims + 1 // one more for polling
	// A prepared statement would keep the plan for an empty table, and some connection poolers lack them.
	config.ConnConfig.DefaultQueryExecMode = pgx.QueryExecModeCacheDescribe
	config.ConnConfig.ConnectTimeout = cmp.Or(config.ConnConfig.ConnectTimeout, publishTimeout)
	if config.ConnConfig.RuntimeParams["application_name"] == "" {
		config.ConnConfig.RuntimeParams["application_name"] = "waybill relay"
	}
	if config.ConnConfig.ValidateConnect == nil { // selects the writable one of several hosts
		config.ConnConfig.ValidateConnect = pgconn.ValidateConnectTargetSessionAttrsReadWrite
	}
	config.BeforeConnect = func(_ context.Context, c *pgx.ConnConfig) error {
		current, err := parseURL(address, secrets)
		if err == nil {
			c.Password = current.ConnConfig.Password
		}
		return err
	}
	pool, err := pgxpool.NewWithConfig(ctx, config)
	return &Table{pool}, err
}

// parseURL returns errors that contain no secret.
func parseURL(address string, secrets secretref.Resolver) (*pgxpool.Config, error) {
	if !strings.HasPrefix(address, "postgres://") && !strings.HasPrefix(address, "postgresql://") {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid database URL: it must have the scheme postgres or postgresql")
	}
	resolved, err := secretref.Replace(address, func(reference string) (string, error) {
		secret, err := secrets.Resolve(reference)
		return strings.ReplaceAll(url.QueryEscape(secret), "+", "%20"), err
	})
	if err != nil {
		return nil, err
	}
	cause := errors.New("check its parameters")
	config, err := pgxpool.ParseConfig(resolved)
	if inner := errors.Unwrap(err); inner != nil { // the outer error quotes the URL
		cause = inner
	}
	// The driver accepts some ambiguous URLs, and would then log part of the password as a host or database.
	if printable := redact.Error(cause, resolved); err != nil || !errors.Is(printable, cause) {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid database URL %s: %s", redact.URL(address), redact.Text(printable.Error()))
	}
	return config, nil
}

// Close closes the connections. Call it after the relay has stopped.
func (t *Table) Close() { t.pool.Close() }

// Check verifies that the relay can read, update and delete rows. It returns NOT_FOUND if the database or the
// table is missing, FORBIDDEN if the login or a privilege is refused, and UNAVAILABLE for any other failure.
func (t *Table) Check(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()
	batch := &pgx.Batch{}
	batch.Queue(selectRows, "", 0, 0)
	batch.Queue(deleteRows, "", []int64{})
	batch.Queue(refuseRow, "", 0, "")
	err := t.pool.SendBatch(ctx, batch).Close()
	t.reconnectIfReadOnly(err)
	switch state := sqlState(err); {
	case err == nil:
		return nil
	case state == "42P01", state == "42703", state == "3D000": // an undefined table, column or database
		return protocol.Errorf(protocol.CodeNotFound, "cannot use the table waybill_outbox: %v; check the database and its search_path, and create the table with `waybill relay --print-schema`", err)
	case state == "42501", strings.HasPrefix(state, "28"): // a missing privilege, or a failed login
		return protocol.Errorf(protocol.CodeForbidden, "cannot use the table waybill_outbox: %v; log in as a role that may SELECT, UPDATE and DELETE its rows", err)
	default:
		return protocol.Errorf(protocol.CodeUnavailable, "cannot use the database: %v", err)
	}
}

// sqlState returns the SQLSTATE code in err, or "" if the server has not reported one.
func sqlState(err error) string {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		return e.Code
	}
	return ""
}

// reconnectIfReadOnly closes the pooled connections if err reports a read-only session. Such a session can stay
// read-only after the database accepts writes again, or after another server has become the primary.
func (t *Table) reconnectIfReadOnly(err error) {
	if sqlState(err) == "25006" {
		t.pool.Reset()
	}
}

// destinations returns the destinations that have rows without an error.
func (t *Table) destinations(ctx context.Context) ([]string, error) {
	rows, err := t.pool.Query(ctx, selectDestinations)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowTo[string])
}

// listen calls wake with the destination of each committed insert, until ctx ends or the connection fails.
func (t *Table) listen(ctx context.Context, wake func(destination string)) error {
	pooled, err := t.pool.Acquire(ctx)
	if err != nil {
		return err
	}
	conn := pooled.Hijack()
	defer conn.Close(ctx) //nolint:errcheck // the socket is closed in any case
	_, err = conn.Exec(ctx, "LISTEN waybill_outbox")
	for err == nil {
		var n *pgconn.Notification
		if n, err = conn.WaitForNotification(ctx); err == nil {
			wake(n.Payload)
		}
	}
	return err
}

// claim locks a destination and passes up to limit of its publishable rows to publish, oldest first. It then deletes
// the published rows and stores the errors of the refused ones. It does not call publish if there are no such rows
// or another relay holds the lock, and returns errInputPending for a close that must wait.
func (t *Table) claim(ctx context.Context, destination string, limit int, publish func([]row) outcome) error {
	return t.transact(ctx, func(tx pgx.Tx) error {
		var isLocked bool
		if err := tx.QueryRow(ctx, lockDestination, destination).Scan(&isLocked); err != nil || !isLocked {
			return err
		}
		selected, err := tx.Query(ctx, selectRows, destination, limit, maxBatchBytes)
		if err != nil {
			return err
		}
		rows, err := pgx.CollectRows(selected, func(from pgx.CollectableRow) (r row, err error) {
			err = from.Scan(&r.id, &r.namespace, &r.function, &r.payload, &r.group, &r.dedupID, &r.createdAt, &r.headers)
			return r, err
		})
		if err != nil || len(rows) == 0 {
			return err
		}
		if err := checkNoInput(ctx, tx, destination); err != nil {
			return err
		}
		return record(ctx, tx, destination, publish(rows))
	})
}

func (t *Table) transact(ctx context.Context, do func(pgx.Tx) error) error {
	if err := pgx.BeginTxFunc(ctx, t.pool, pgx.TxOptions{BeginQuery: beginClaim}, do); err != nil {
		t.reconnectIfReadOnly(err)
		return fmt.Errorf("database: %w", err)
	}
	return nil
}

// record deletes the published rows of a destination, and stores the errors of the refused ones.
func record(ctx context.Context, tx pgx.Tx, destination string, result outcome) error {
	batch := &pgx.Batch{}
	batch.Queue(deleteRows, destination, result.published)
	queueRefusals(batch, destination, result)
	return tx.SendBatch(ctx, batch).Close()
}

func queueRefusals(batch *pgx.Batch, destination string, result outcome) {
	for id, refusal := range result.refused {
		batch.Queue(refuseRow, destination, id, strings.ToValidUTF8(refusal.Error(), "?"))
	}
}
