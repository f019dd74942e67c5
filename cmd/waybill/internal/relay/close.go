package relay

import (
	"context"
	"errors"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// selectHasPrefix reads one index entry per destination. A range of the index would depend on the database's collation.
const selectHasPrefix = `WITH RECURSIVE found AS (
	SELECT min(destination) AS name FROM waybill_outbox
	UNION ALL
	SELECT (SELECT min(destination) FROM waybill_outbox WHERE destination > name) FROM found WHERE name IS NOT NULL)
SELECT EXISTS (SELECT FROM found WHERE starts_with(name, $1))`

// errInputPending postpones a close. It is not logged, because each input row reports its own failure.
var errInputPending = errors.New("the execution has input in the table")

// closedBy returns the execution that the rows of a destination close, and reports whether they close one.
func closedBy(destination string) (execution string, isClose bool) {
	rest, isRequest := strings.CutPrefix(destination, client.OutboxStartPrefix)
	execution, isClose = strings.CutSuffix(rest, client.OutboxCloseSuffix)
	return execution, isRequest && isClose
}

// checkNoInput returns errInputPending if destination closes an execution that has rows with input, even refused ones. It must
// follow the read of the close, so that it sees the rows that were committed with or before it.
func checkNoInput(ctx context.Context, tx pgx.Tx, destination string) error {
	execution, isClose := closedBy(destination)
	if !isClose {
		return nil
	}
	var hasInput bool
	if err := tx.QueryRow(ctx, selectHasPrefix, scope.ScopedName(execution, "")).Scan(&hasInput); err != nil || !hasInput {
		return err
	}
	return errInputPending
}

// close sends the close request in a row. The claim has found no row with input for the execution.
func (r *Relay) close(ctx context.Context, execution string, request *row) outcome {
	_, err := r.mesh.CloseEncodedExecution(ctx, execution, request.payload)
	if protocol.CodeOf(err) == protocol.CodeNotFound { // that is temporary if it concerns the queue of the on_end job
		if _, statusErr := r.mesh.ExecutionStatus(ctx, execution); protocol.CodeOf(statusErr) == protocol.CodeNotFound {
			return outcome{refused: map[int64]error{request.id: err}}
		}
	}
	return r.outcomeOfRequest(request, err)
}

// resendOvertaken publishes again the messages that a closed execution has refused, with the times of their rows, and
// updates their replies. A direct close cannot see the table, so it may have overtaken them.
func (r *Relay) resendOvertaken(ctx context.Context, sent []*row, messages []client.Message, replies []client.Result) {
	var indexes []int
	var again []client.Message
	for i, m := range messages {
		if protocol.CodeOf(replies[i].Err) == protocol.CodeExecutionClosed {
			client.InsertedAt(sent[i].createdAt).Apply(&m)
			indexes, again = append(indexes, i), append(again, m)
		}
	}
	if len(again) == 0 {
		return
	}
	results, _ := r.mesh.PublishMany(ctx, again) // each result has its own error
	for i, result := range results {
		if !isRefusal(result.Err) { // otherwise the first refusal names the cause
			replies[indexes[i]] = result
		}
	}
}
