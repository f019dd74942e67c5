package join

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// VerbResults passes a clientwire.ResultsRequest to the shard that owns the execution. The execution's id and a slash
// precede the value of Join. See wire.OwnerSubject.
const VerbResults = "join-results"

// Limits of a page, which always has at least one result.
const (
	maxPageBytes   = 1 << 20 // encoded
	maxPageResults = 4096
	maxPageCommits = 128 // each is read whole, and can hold megabytes of other data
	pageTimeout    = 10 * time.Second
)

// API serves clientwire.SubjectExecutionResults on one router.
type API struct {
	Conn   *nats.Conn
	Leases *lease.Manager
	// Local returns the table of the shard with the given index, or nil if that is not open on this router.
	Local func(index int) *Table
}

// Serve adds the endpoint to s.
func (a *API) Serve(s *mesh.Service) error {
	return mesh.NamedEndpoint(s, "execution-results", clientwire.SubjectExecutionResults, a.page)
}

func (a *API) page(ctx context.Context, id string, q clientwire.ResultsRequest) (clientwire.ResultsPage, error) {
	if err := scope.CheckExecution(id); err != nil {
		return clientwire.ResultsPage{}, err
	}
	q.Join = id + "/" + q.Join
	index := shardmap.ExecutionIndex(id, a.Leases.Total())
	shard := shardmap.Name("router", index)
	if t := a.Local(index); t != nil {
		if page, err := lease.RequireHeld(a.Leases, shard, t.Page)(ctx, q); !mesh.IsUnavailable(err) {
			return page, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, pageTimeout) // it does not park, because most pages are large
	defer cancel()
	return mesh.QueryOwner[clientwire.ResultsPage](ctx, a.Conn, shard, VerbResults, q)
}

// handle returns the value of clientwire.HeaderResults.
func (j *join) handle() string { return strconv.FormatUint(j.number, 16) }

// Page serves VerbResults. A cursor is the number of preceding results, whose order survives compaction and resharding.
func (t *Table) Page(ctx context.Context, q clientwire.ResultsRequest) (clientwire.ResultsPage, error) {
	var (
		page    clientwire.ResultsPage
		refusal error
	)
	user, err := t.Users.Get(ctx, mesh.UserOf(ctx))
	if err != nil {
		return page, err
	}
	err = t.Shard.Call(ctx, func(done func()) {
		var entries []*ledger.Entry
		entries, page.Next, refusal = t.selectPage(q, user)
		page.Results = make([]protocol.StageResult, len(entries))
		t.Reader.Load(t.Ledger, entries, func(i int, e *ledger.Entry, m *message.Message, _ message.Meta, err error) {
			if m == nil {
				refusal = cmp.Or[error](refusal, err, errNoResults)
				return
			}
			page.Results[i] = stageResult(e, m)
		}, done)
	})
	if err != nil {
		return clientwire.ResultsPage{}, err
	}
	return page, refusal
}

func stageResult(e *ledger.Entry, m *message.Message) protocol.StageResult {
	return protocol.StageResult{Route: scope.Template(e.Queue.Name), Data: m.Body}
}

// CachedPage returns the value of clientwire.HeaderResultsPage for the message of a join. It returns "" unless the join has
// results, all of them are in the body cache, and they fit into room bytes.
func (t *Table) CachedPage(queueName string, number uint64, room int) string {
	j := t.lookup(scope.ExecutionOf(queueName), number)
	if j == nil || j.resultCount == 0 || j.resultCount > maxCachedResults || pageLength(j.results, room) != j.resultCount {
		return ""
	}
	page := clientwire.ResultsPage{Results: make([]protocol.StageResult, j.resultCount)}
	for i, e := range j.results {
		m := t.Ledger.Message(e)
		if m == nil {
			return ""
		}
		page.Results[i] = stageResult(e, m)
	}
	if encoded, err := json.Marshal(page); err == nil && len(encoded) <= room {
		return string(encoded)
	}
	return ""
}

var errNoResults = protocol.Errorf(protocol.CodeNotFound,
	"the results of the join are not available, because its message has finished or is still held, or the execution is cancelled: read them while handling that message")

// selectPage returns the results that q requests, and the cursor of the next page.
func (t *Table) selectPage(q clientwire.ResultsRequest, user *wire.User) (_ []*ledger.Entry, next string, _ error) {
	execution, handle, _ := strings.Cut(q.Join, "/")
	if err := t.Shard.CheckOwner(execution, user); err != nil {
		return nil, "", err
	}
	number, err := strconv.ParseUint(handle, 16, 64)
	if err != nil {
		return nil, "", protocol.Errorf(protocol.CodeInvalidArgs, "invalid join %.64q: send the value of the header %s", handle, clientwire.HeaderResults)
	}
	j := t.lookup(execution, number)
	if j == nil || j.isWaiting || j.consumers == 0 || t.Shard.IsDiscarding(execution) {
		return nil, "", errNoResults
	}
	first, err := strconv.Atoi(cmp.Or(q.Cursor, "0"))
	if err != nil || first < 0 || first > len(j.results) {
		return nil, "", protocol.Errorf(protocol.CodeInvalidArgs, "invalid cursor %.64q: send the field next of the previous page", q.Cursor)
	}
	end := first + pageLength(j.results[first:], min(maxPageBytes, t.Ledger.MaxPayload()))
	if end < j.resultCount {
		next = strconv.Itoa(end)
	}
	return j.results[first:end], next, nil
}

// pageLength returns how many of the results fit into a page with room for the given number of bytes.
func pageLength(results []*ledger.Entry, room int) int {
	commits := 1
	for i, e := range results {
		room -= base64.StdEncoding.EncodedLen(int(e.Size)) + len(e.Queue.Name) + len(`{"route":"","data":""},`)
		if i > 0 && !e.SharesCommit(results[i-1]) {
			commits++
		}
		if i > 0 && room < 0 || i == maxPageResults || commits > maxPageCommits {
			return i
		}
	}
	return len(results)
}
