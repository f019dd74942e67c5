package executions

import (
	"context"
	"errors"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/storage/kvdoc"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// executionKey is the key prefix for closed executions.
const executionKey = "execution."

// executionDoc is the record of a closed execution.
type executionDoc struct {
	kvdoc.Header
	wire.Execution
	// Finalized is true once no shard has any queue of the deleted execution.
	Finalized bool `json:"finalized,omitempty"`
	// FailedReopens counts the failed reopenings that may have left a fence on some shards.
	FailedReopens int `json:"failed_reopens,omitempty"`

	revision uint64 // KV revision; 0 if not stored yet
}

// read reads an execution's record. It returns nil if the execution is not closed.
func (m *Manager) read(ctx context.Context, id string) (*executionDoc, error) {
	doc := &executionDoc{}
	revision, err := m.bucket.Get(ctx, executionKey+id, doc)
	if err != nil || revision == 0 {
		return nil, err
	}
	doc.revision = revision
	return doc, nil
}

// retryOnConflict calls write again for as long as it returns kvdoc.ErrConflict. It returns
// UNAVAILABLE after closeTimeout, because a cluster without a quorum also reports conflicts.
func retryOnConflict(ctx context.Context, id string, write func() error) error {
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	for {
		if err := write(); !errors.Is(err, kvdoc.ErrConflict) {
			return err
		}
		if !mesh.Sleep(ctx, pollInterval) {
			return protocol.Errorf(protocol.CodeUnavailable, "failed to update execution %s because of other pending writes: check that the NATS cluster has a quorum, and try again", id)
		}
	}
}

// put stores and caches doc, and updates doc.revision. It returns kvdoc.ErrConflict if the record
// changed since it was read.
func (m *Manager) put(ctx context.Context, doc *executionDoc) error {
	id := doc.Execution.Execution
	revision, err := m.bucket.Put(ctx, executionKey+id, doc, doc.revision)
	if err != nil {
		return err
	}
	doc.revision = revision
	m.closed.update(id, revision, doc)
	return nil
}
