package jslog

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"math"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// maxReserve is the storage reserve of a large store.
	maxReserve = 256 << 20
	// unlimitedStorage stands for a storage limit that is absent or unknown.
	unlimitedStorage = 1 << 50
	// serverLimitTTL is how long a measured server limit is reused on one connection.
	serverLimitTTL = 5 * time.Minute
	// spaceTimeout bounds a request to wire.SubjectSpace.
	spaceTimeout = 2 * time.Second
)

// Headroom returns the bytes that publishes may still use. It excludes a reserve for writing
// acknowledgments, leases and worker registrations: a quarter of the store, at most 256 MiB.
func Headroom(s wire.DiskSpace) int64 { return s.Free - min(maxReserve, s.Total/4) }

// Capacity returns the bytes that the logs may occupy in total.
func Capacity(s wire.DiskSpace) int64 { return cmp.Or(s.Capacity, s.Used+Headroom(s)) }

// SpaceProbe measures the storage of a NATS server. It is not safe for concurrent use.
type SpaceProbe struct {
	Conn   *nats.Conn
	Logger *slog.Logger

	embedded    bool // the server has replied on wire.SubjectSpace
	serverLimit int64
	expires     time.Time // of serverLimit
	reconnects  uint64
}

// Measure returns the disk space of an embedded server, or the space left under the server,
// account or stream limits of an external one. A lease.Manager must have been started, because Measure
// inspects the streams and the bucket that it opens.
func (p *SpaceProbe) Measure(ctx context.Context) (wire.DiskSpace, error) {
	if n := p.Conn.Stats().Reconnects; n != p.reconnects {
		p.reconnects, p.embedded, p.expires = n, false, time.Time{} // the server may have changed
	}
	bounded, cancel := context.WithTimeout(ctx, spaceTimeout)
	defer cancel()
	space, err := mesh.Request[wire.DiskSpace](bounded, p.Conn, wire.SubjectSpace, protocol.Empty{})
	if err == nil || p.embedded {
		p.embedded = true
		return space, err
	}
	return p.measureExternal(ctx)
}

func (p *SpaceProbe) measureExternal(ctx context.Context) (space wire.DiskSpace, err error) {
	var logs struct {
		Streams []jetstream.StreamInfo `json:"streams"`
		Missing []string               `json:"missing"`
	}
	if err := jetStreamRequest(ctx, p.Conn, "STREAM.LIST", map[string]string{"subject": shardmap.SubjectPrefix + ">"}, &logs); err != nil {
		return space, fmt.Errorf("listing the ledger streams: %w", err)
	}
	if len(logs.Streams) == 0 || len(logs.Missing) > 0 {
		return space, fmt.Errorf("listing the ledger streams: found %d, unavailable %q", len(logs.Streams), logs.Missing)
	}
	fullest, limited := fullestStream(logs.Streams)
	if limited {
		return fullest, nil
	}
	var account jetstream.AccountInfo
	if err := jetStreamRequest(ctx, p.Conn, "INFO", struct{}{}, &account); err != nil {
		return space, fmt.Errorf("reading the account limits: %w", err)
	}
	p.refreshServerLimit(ctx)
	replicas := 1
	for i := range logs.Streams {
		space.Used += int64(logs.Streams[i].State.Bytes)
		replicas = max(replicas, logs.Streams[i].Config.Replicas)
	}
	space.Total, space.Free = p.serverLimit, p.serverLimit-space.Used
	if p.Conn.ConnectedClusterName() == "" {
		// Without a cluster, the account's other streams use the same server, so subtract their
		// data too. serverLimit already excludes reserved storage.
		space.Free -= max(0, int64(account.Store)-int64(account.ReservedStore)-space.Used)
	}
	return limitToAccount(space, &account, int64(replicas)), nil
}

// fullestStream returns the space of the stream that has the least left, and reports whether every
// stream has a max_bytes, for which NATS has then reserved the storage. The whole backlog can end up
// in one stream, and a full stream cannot record acknowledgments, so the other streams' space is not
// added.
func fullestStream(streams []jetstream.StreamInfo) (space wire.DiskSpace, limited bool) {
	space = wire.DiskSpace{Total: unlimitedStorage, Free: unlimitedStorage}
	for i := range streams {
		limit, used := streams[i].Config.MaxBytes, int64(streams[i].State.Bytes)
		if limit <= 0 {
			return space, false
		}
		space.Total, space.Free = min(space.Total, limit), min(space.Free, limit-used)
	}
	space.Used = space.Total - space.Free
	return space, true
}

// refreshServerLimit measures the server's storage limit again once the cached value has expired.
// Measuring requires permission to update streams. On failure it keeps the previous limit instead
// of returning an error, so that the account limits are still applied.
func (p *SpaceProbe) refreshServerLimit(ctx context.Context) {
	if time.Now().Before(p.expires) {
		return
	}
	limit, err := serverLimit(ctx, p.Conn)
	if err != nil {
		p.Logger.Warn("failed to detect max_file_store; set a storage limit on the NATS account", "error", err)
		p.serverLimit, p.expires = cmp.Or(p.serverLimit, unlimitedStorage), time.Now().Add(serverLimitTTL/10)
		return
	}
	p.serverLimit, p.expires = limit, time.Now().Add(serverLimitTTL)
}

// limitToAccount applies an account's limit. NATS counts usage over all replicas;
// a tiered limit applies per replica and an untiered one to their sum.
func limitToAccount(space wire.DiskSpace, account *jetstream.AccountInfo, replicas int64) wire.DiskSpace {
	limit, used := account.Limits.MaxStore/replicas, account.Store
	if tier, ok := account.Tiers["R"+strconv.FormatInt(replicas, 10)]; ok {
		limit, used = tier.Limits.MaxStore, tier.Store
	}
	if limit > 0 {
		space.Total, space.Free = min(space.Total, limit), min(space.Free, limit-int64(used)/replicas)
	}
	return space
}

// serverLimit finds the unreserved part of the server's max_file_store to within 1%.
//
// NATS shows that limit only to the system account, but it validates a stream's
// max_bytes against the limit before it checks for overlapping subjects. An update of
// the lease bucket that overlaps the ledger streams therefore always fails, changes
// nothing, and reveals by its error code whether max_bytes would fit.
func serverLimit(ctx context.Context, nc *nats.Conn) (int64, error) {
	const stream, precision = "KV_" + shardmap.LeaseBucket, 1.01
	var info struct {
		Config map[string]json.RawMessage `json:"config"`
	}
	if err := jetStreamRequest(ctx, nc, "STREAM.INFO."+stream, struct{}{}, &info); err != nil {
		return 0, err
	}
	update := map[string]any{}
	for key, value := range info.Config {
		update[key] = value
	}
	update["subjects"] = []string{"$KV." + shardmap.LeaseBucket + ".>", shardmap.SubjectPrefix + ">"}
	fits, tooLarge := float64(1<<20), float64(unlimitedStorage)
	for tooLarge > fits*precision {
		size := math.Sqrt(fits * tooLarge)
		update["max_bytes"] = int64(size)
		err := jetStreamRequest(ctx, nc, "STREAM.UPDATE."+stream, update, &struct{}{})
		switch {
		case jswait.HasCode(err, errCodeSubjectOverlap):
			fits = size
		case jswait.HasCode(err, errCodeNoStorage, errCodeStreamTooLarge):
			tooLarge = size
		default:
			return unlimitedStorage, err
		}
	}
	return int64(fits), nil
}
