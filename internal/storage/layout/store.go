package layout

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// ConfigKey is the key of the mesh configuration in RegistryBucket.
const ConfigKey = "config"

// Names of the stores that every mesh has, besides shardmap.LeaseBucket.
const (
	MeshBucket     = "WAYBILL_MESH"
	RegistryBucket = "WAYBILL_REGISTRY"
	UsersBucket    = "WAYBILL_users"
	WebhooksBucket = "WAYBILL_WEBHOOKS"
	AuditStream    = "WAYBILL_AUDIT"
)

// Settings of the stores on which their users depend.
const (
	// RegistryHistory is the number of revisions that RegistryBucket retains per key.
	RegistryHistory = 64
	// AuditSubjectPrefix is followed by the actor in the subjects of AuditStream.
	AuditSubjectPrefix = "wb.audit."
	// MaxAuditEntryBytes limits an encoded audit log entry, so that a full page of entries fits into
	// one NATS message.
	MaxAuditEntryBytes = 1536
)

// The oldest audit log entries are deleted beyond these limits. The total size is limited by count
// and not by bytes, because NATS would reserve that many bytes of the store.
const (
	auditRetention    = 90 * 24 * time.Hour
	auditActorEntries = 5000
	auditEntries      = 50000
)

// The max_age of AuditStream is its retention plus auditAgeMargin, so that no wrong clock of a NATS server can expire
// an entry. The registry deletes entries by the mesh time instead. maxAuditRetention prevents an overflow.
const (
	auditAgeMargin    = 150 * 365 * 24 * time.Hour
	maxAuditRetention = 100 * 365 * 24 * time.Hour
)

// AuditMaxAge returns the max_age of AuditStream for a retention. It returns 0, which means no limit, for 0.
func AuditMaxAge(retention time.Duration) time.Duration {
	if retention == 0 {
		return 0
	}
	return auditAgeMargin + min(retention, maxAuditRetention)
}

// AuditRetention is the inverse of AuditMaxAge. A max_age without the margin, as another program may set it, is itself
// the retention.
func AuditRetention(maxAge time.Duration) time.Duration {
	if maxAge > auditAgeMargin {
		return maxAge - auditAgeMargin
	}
	return maxAge
}

// Metadata of a ledger stream.
const (
	metaShards = "waybill.shards"
	metaHash   = "waybill.hash"
	hashXXH64  = "xxh64"
	// metaLevel is a lower bound on the format level of the stream's data. Without it, 0.4.0 does not rebuild a lost mesh record.
	metaLevel = "waybill.level"
)

// JetStream error codes.
const (
	errCodeWrongSequence    = 10071
	errCodeWriteInProgress  = 10164 // another conditional write to the subject is being replicated
	errCodeMaxBytesRequired = 10113
)

// Kind classifies a Store.
type Kind string

// Kinds of stores.
const (
	KindMesh    Kind = "mesh"    // the KV bucket that holds the Record
	KindLedger  Kind = "ledger"  // the message logs of some of a service's shards
	KindHistory Kind = "history" // finished executions and results
	KindKV      Kind = "kv"      // a KV bucket with durable data
	KindAudit   Kind = "audit"   // the audit log
	KindLeases  Kind = "leases"  // the KV bucket of shard leases, which can be recreated without loss
)

// Store is a JetStream stream of a mesh, or the stream behind one of its KV buckets.
type Store struct {
	// Name is the name of the stream. For a bucket, it starts with KV_.
	Name string
	Kind Kind
	// Service and Shards name the owner and the shards, such as router-03, of a KindLedger store.
	Service string
	Shards  []string
	// Config is the configuration with which the store is created. The retention of the audit log
	// and the size limits may be changed afterward.
	Config jetstream.StreamConfig

	share float64 // fraction of the account's storage to reserve if the account requires max_bytes
}

// Fractions of an account's storage that stores reserve if the account requires max_bytes. With the
// default shard counts, all ledger streams get the same size. A fiftieth stays unreserved.
const (
	routerShare   = 0.4
	serviceShare  = 0.2 // each of retry and dlq
	historyShare  = 0.08
	registryShare = 0.04
	auditShare    = 0.02
	bucketShare   = 0.01 // each of the other four buckets

	// unlimitedAccountBytes is the storage that is divided if the account has no limit.
	unlimitedAccountBytes = 8 << 30
)

// Stores returns every store of the mesh. The first is the store of the record itself. The history follows the ledgers, so that
// a backup has every batch to which their copies refer.
func (r *Record) Stores() []Store {
	stores := r.sharedStores()
	for _, service := range slices.Sorted(maps.Keys(r.Services)) {
		stores = append(stores, r.ledgerStores(service)...)
	}
	return append(stores, r.historyStores()...)
}

// HasStarted reports whether a service has fixed its shard count and created its streams.
func (r *Record) HasStarted(service string) bool {
	return r.Services[service].Shards > 0 && slices.Contains(r.Created, shardmap.StreamName(service, 0))
}

// IsPopulated reports whether the mesh has been restored, or a service with shards has started on it.
func (r *Record) IsPopulated() bool { return !r.Restoring && len(r.Services) > 0 }

// sharedStores returns the stores that exist regardless of which services have started.
func (r *Record) sharedStores() []Store {
	registry := r.bucket(KindKV, RegistryBucket, "workers and policies")
	registry.Config.MaxMsgsPerSubject, registry.share = RegistryHistory, registryShare
	return []Store{
		r.recordStore(),
		r.bucket(KindLeases, shardmap.LeaseBucket, "shard ownership leases"),
		registry,
		r.bucket(KindKV, UsersBucket, "users"),
		r.bucket(KindKV, WebhooksBucket, "webhooks"),
		{Name: AuditStream, Kind: KindAudit, share: auditShare, Config: jetstream.StreamConfig{
			Name: AuditStream, Description: "Waybill: audit log", Subjects: []string{AuditSubjectPrefix + "*"}, Replicas: r.Replicas,
			MaxAge: AuditMaxAge(auditRetention), MaxMsgs: auditEntries, MaxMsgsPerSubject: auditActorEntries, MaxMsgSize: MaxAuditEntryBytes,
		}},
	}
}

func (r *Record) recordStore() Store {
	s := r.bucket(KindMesh, MeshBucket, "replica and shard counts")
	s.Config.AllowDirect = false // only the leader serves reads, so they are not stale
	return s
}

// bucket returns a KV bucket that retains one revision per key.
func (r *Record) bucket(kind Kind, name, content string) Store {
	return Store{Name: "KV_" + name, Kind: kind, share: bucketShare, Config: jetstream.StreamConfig{
		Name: "KV_" + name, Description: "Waybill: " + content, Subjects: []string{"$KV." + name + ".>"}, Replicas: r.Replicas,
		MaxMsgsPerSubject: 1, Discard: jetstream.DiscardNew, AllowRollup: true, AllowDirect: true, DenyDelete: true,
	}}
}

// minDuplicates is the smallest deduplication window that NATS accepts. No write uses it.
const minDuplicates = 100 * time.Millisecond

func (s Service) storage() jetstream.StorageType {
	if s.Memory {
		return jetstream.MemoryStorage
	}
	return jetstream.FileStorage
}

// ledgerStores returns the streams of a service. They have no limits, because a limit would reject
// commits or drop live records. Messages are only removed by purging those that no shard needs.
func (r *Record) ledgerStores(service string) []Store {
	s := r.Services[service]
	share := serviceShare
	if service == routerService {
		share = routerShare
	}
	stores := make([]Store, shardmap.StreamCount(s.Shards))
	for i := range stores {
		name := shardmap.StreamName(service, i)
		store := Store{Name: name, Kind: KindLedger, Service: service, share: share / float64(len(stores)), Config: jetstream.StreamConfig{
			Name: name, Description: "Waybill: message logs of the " + service + " service", Replicas: r.Replicas, Storage: s.storage(),
			Discard: jetstream.DiscardNew, AllowDirect: true, DenyDelete: true, Duplicates: minDuplicates,
			Metadata: map[string]string{metaShards: strconv.Itoa(s.Shards), metaHash: hashXXH64, metaLevel: strconv.Itoa(int(format.Oldest))},
		}}
		for index := range s.Shards {
			if shard := shardmap.Name(service, index); shardmap.StreamOf(shard, s.Shards) == name {
				store.Shards = append(store.Shards, shard)
				store.Config.Subjects = append(store.Config.Subjects, shardmap.Subject(service, shard))
			}
		}
		stores[i] = store
	}
	return stores
}

// Create creates the store, or returns it if it exists with the same configuration. If the NATS
// account requires max_bytes on every stream, the store reserves a fixed fraction of the account's
// storage.
func (s *Store) Create(ctx context.Context, js jetstream.JetStream) (stream jetstream.Stream, err error) {
	err = s.CreateWith(ctx, js, func(config jetstream.StreamConfig) (err error) {
		stream, err = js.CreateStream(ctx, config)
		return err
	})
	return stream, err
}

// CreateWith is like Create, but calls create to send the request. It calls create a second time if
// the account requires max_bytes.
func (s *Store) CreateWith(ctx context.Context, js jetstream.JetStream, create func(jetstream.StreamConfig) error) error {
	config := s.Config
	if err := create(config); !jswait.HasCode(err, errCodeMaxBytesRequired) {
		return err
	}
	account, err := js.AccountInfo(ctx)
	if err != nil {
		return err
	}
	config.MaxBytes = s.reservation(account)
	if err := create(config); err != nil {
		return fmt.Errorf("the NATS account requires max_bytes, and %d bytes could not be reserved (give the mesh its own account with a storage limit): %w", config.MaxBytes, err)
	}
	return nil
}

// reservation returns the store's max_bytes. An account's tiered limit applies per replica, and an
// untiered one to the sum of the replicas.
func (s *Store) reservation(account *jetstream.AccountInfo) int64 {
	limits, copies := account.Limits, int64(s.Config.Replicas)
	if tier, ok := account.Tiers["R"+strconv.Itoa(s.Config.Replicas)]; ok {
		limits, copies = tier.Limits, 1
	}
	total, perStream := limits.MaxStore, limits.StoreMaxStreamBytes
	if s.Config.Storage == jetstream.MemoryStorage {
		total, perStream = limits.MaxMemory, limits.MemoryMaxStreamBytes
	}
	size := int64(s.share * float64(cmp.Or(max(total/copies, 0), unlimitedAccountBytes)))
	if perStream > 0 {
		return min(size, perStream)
	}
	return size
}

// check returns CONFLICT if a stream's configuration contradicts the store's in a way that would
// hide or endanger data, and UNSUPPORTED if the stream uses an unknown shard hash.
func (s *Store) check(actual *jetstream.StreamConfig) error {
	want := &s.Config
	if hash := actual.Metadata[metaHash]; hash != want.Metadata[metaHash] {
		return protocol.Errorf(protocol.CodeUnsupported, "stream %s uses the unsupported shard hash %q; run the version of Waybill that created it", s.Name, hash)
	}
	for _, setting := range []struct {
		name      string
		got, want any
	}{
		{"replica count", actual.Replicas, want.Replicas},
		{"storage type", actual.Storage, want.Storage},
		{"metadata " + metaShards, actual.Metadata[metaShards], want.Metadata[metaShards]},
		{"subject list", fmt.Sprint(slices.Sorted(slices.Values(actual.Subjects))), fmt.Sprint(slices.Sorted(slices.Values(want.Subjects)))},
	} {
		if setting.got != setting.want {
			return protocol.Errorf(protocol.CodeConflict, "the %s of stream %s is %v, but the mesh was created with %v: change it back with `nats stream edit`, or restore a backup",
				setting.name, s.Name, setting.got, setting.want)
		}
	}
	return nil
}
