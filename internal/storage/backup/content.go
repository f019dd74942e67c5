package backup

import (
	"context"

	"github.com/waybill-mq/waybill/internal/storage/history"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// VisitContent passes everything that the backup stores to visit, uncompressed and in pieces that split no payload. That
// includes finished messages that compaction has not removed yet. A piece is valid only during the call.
//
// VisitContent returns UNAVAILABLE if it cannot decompress a part of the history.
func (f *File) VisitContent(ctx context.Context, progress Progress, visit func([]byte)) error {
	var archive history.Unpacker
	err := f.eachBatch(ctx, progress, func(stream string, batch []jslog.Message) error {
		for i := range batch {
			if stream != layout.HistoryStream {
				visit(batch[i].Data)
				continue
			}
			for _, value := range archive.Add(&batch[i]) {
				visit(value)
			}
		}
		return nil
	})
	if err == nil && !archive.IsComplete() {
		return protocol.Errorf(protocol.CodeUnavailable, "failed to read the history, which was copied while a large run was being written or deleted: try again")
	}
	return err
}
