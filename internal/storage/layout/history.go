package layout

import (
	"context"
	"errors"
	"log/slog"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
)

// HistoryStream holds the finished executions and results that have left the routers' ledgers. A mesh has it only after
// CreateHistory.
const HistoryStream = "WAYBILL_HISTORY"

// HistorySubject returns the subject of a router shard in HistoryStream. It has the prefix of the ledgers, so the same
// permissions and measurements of storage apply.
func HistorySubject(shard string) string { return shardmap.Subject("history", shard) }

// historyStores returns the store of HistoryStream, if the mesh has it.
func (r *Record) historyStores() []Store {
	s := r.Services[routerService]
	if !s.History {
		return nil
	}
	return []Store{{Name: HistoryStream, Kind: KindHistory, share: historyShare, Config: jetstream.StreamConfig{
		Name: HistoryStream, Description: "Waybill: finished executions and results", Subjects: []string{HistorySubject("*")},
		Replicas: r.Replicas, Storage: s.storage(), Discard: jetstream.DiscardNew, AllowDirect: true, Duplicates: minDuplicates,
	}}}
}

// CreateHistory returns once HistoryStream exists and is in the mesh's record. The caller must have checked format.History. It
// returns CONFLICT if the stream has been lost.
func CreateHistory(ctx context.Context, js jetstream.JetStream) error {
	o := opener{js: js, Logger: slog.New(slog.DiscardHandler)}
	for {
		r, err := Read(ctx, js.Conn())
		if err != nil {
			return err
		}
		existing, err := r.ExistingStreams(ctx, js)
		if err != nil {
			return err
		}
		s := r.Services[routerService]
		isRecorded := s.History
		s.History = true
		r.Services[routerService] = s
		if err := o.openStores(ctx, r, r.historyStores(), existing); err != nil || isRecorded {
			return err
		}
		r.Created = append(r.Created, HistoryStream)
		if err := Write(ctx, js, r); !errors.Is(err, errChanged) {
			return err
		}
	}
}
