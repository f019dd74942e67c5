package history

import (
	"context"
	"errors"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// errMissing reports that the stream does not have a batch anymore.
var errMissing = errors.New("the batch is missing from the stream " + layout.HistoryStream)

// stream accesses one shard's parts in layout.HistoryStream. It is safe for concurrent use.
type stream struct {
	conn    *nats.Conn
	subject string
}

func partOf(seq uint64, data []byte) part { return part{seq, xxhash.Sum64(data), uint64(len(data))} }

// create creates the stream, unless it exists.
func (s stream) create(ctx context.Context) error {
	js, err := jetstream.New(s.conn)
	if err != nil {
		return err
	}
	return layout.CreateHistory(ctx, js)
}

// write stores a batch. It also returns the orphans, which are all other parts between the sequence after and the batch's last.
func (s stream) write(ctx context.Context, contents [][]byte, after uint64) (parts, orphans []part, _ error) {
	for _, data := range contents {
		seq, err := jslog.Store(ctx, s.conn, s.subject, data)
		if err != nil {
			return nil, nil, err
		}
		for after+1 < seq {
			m, err := jslog.ReadNextOf(ctx, s.conn, layout.HistoryStream, s.subject, after+1)
			if err != nil {
				return nil, nil, err
			}
			if m.Seq == 0 || m.Seq >= seq {
				break
			}
			orphans, after = append(orphans, partOf(m.Seq, m.Data)), m.Seq
		}
		parts, after = append(parts, partOf(seq, data)), max(after, seq)
	}
	return parts, orphans, nil
}

// read returns the content of a part, or errMissing.
func (s stream) read(ctx context.Context, p part) ([]byte, error) {
	if f, err := jslog.ReadOnReplica(ctx, s.conn, layout.HistoryStream, p.seq); err == nil && partOf(f.Seq, f.Data) == p {
		return f.Data, nil
	}
	m, err := jslog.ReadNextOf(ctx, s.conn, layout.HistoryStream, s.subject, p.seq) // a replica can lag behind the leader
	if err == nil && partOf(m.Seq, m.Data) != p {
		err = errMissing
	}
	return m.Data, err
}

// readValues returns the encoded values of a batch. It returns errMissing or UNAVAILABLE.
func (s stream) readValues(ctx context.Context, parts []part) ([][]byte, error) {
	contents := make([][]byte, len(parts))
	for i, p := range parts {
		var err error
		if contents[i], err = s.read(ctx, p); errors.Is(err, errMissing) {
			return nil, err
		} else if err != nil {
			return nil, protocol.Errorf(protocol.CodeUnavailable, "failed to read the stream %s: %v (check `waybill cluster status`, then try again)", layout.HistoryStream, err)
		}
	}
	return unpack(contents)
}

// delete deletes the parts that still exist.
func (s stream) delete(ctx context.Context, parts []part) error {
	for _, p := range slices.Backward(parts) {
		_, err := s.read(ctx, p) // its sequence may belong to another part by now
		if err == nil {
			err = jslog.Delete(ctx, s.conn, layout.HistoryStream, p.seq)
		}
		if err != nil && !errors.Is(err, errMissing) {
			return err
		}
	}
	return nil
}
