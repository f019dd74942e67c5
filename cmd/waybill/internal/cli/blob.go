package cli

import (
	"cmp"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/ops/blobgc"
	"github.com/waybill-mq/waybill/internal/storage/backup"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// minBlobAge exceeds the time between the upload of a blob and the publish of its reference.
const minBlobAge = 24 * time.Hour

type blobCmd struct {
	Referenced blobReferencedCmd `cmd:"" help:"List the blobs that the mesh may still need."`
	Prune      blobPruneCmd      `cmd:"" help:"Delete the old, unreferenced blobs of a directory."`
}

type blobReferencedCmd struct{ blobSources }

func (c *blobReferencedCmd) Run(a *app) error {
	references, err := c.collect(a)
	if err != nil {
		return err
	}
	names := append([]string{}, slices.Sorted(maps.Keys(references))...)
	return a.show(names, func() {
		for _, name := range names {
			a.printf("%s", name)
		}
	})
}

type blobPruneCmd struct {
	blobSources

	Dir       string        `arg:"" help:"Directory of the blob store. No other mesh may use it."`
	OlderThan time.Duration `default:"720h" help:"Keep the blobs that were written or found referenced within this time, at least 24h. It must cover unsent outbox rows and the backups that you may restore." placeholder:"TIME"`
	DryRun    bool          `help:"Count the blobs and change nothing."`
	Force     bool          `help:"Delete even if the mesh refers to no blob in the directory."`
}

func (c *blobPruneCmd) Run(a *app) error {
	if c.OlderThan < minBlobAge {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid --older-than %v: must be at least 24h, because a producer uploads a blob before it publishes the reference", c.OlderThan)
	}
	if info, err := os.Stat(c.Dir); err != nil || !info.IsDir() {
		return protocol.Errorf(protocol.CodeInvalidArgs, "%q is not a directory: for S3, use `waybill mesh blob referenced` (see docs/how-to/large-values.md)", c.Dir)
	}
	o := blobgc.PruneOptions{Before: time.Now().Add(-c.OlderThan), DryRun: c.DryRun, Force: c.Force}
	references, err := c.collect(a)
	if err != nil {
		return err
	}
	p, err := blobgc.Prune(a.ctx, c.Dir, references, o)
	if err != nil {
		return err
	}
	return a.show(p, func() {
		verb := "deleted"
		if c.DryRun {
			verb = "would delete"
		}
		a.printf("%s %d blobs (%s); %d are referenced, and %d are too young", verb, p.Deleted, byteSize(p.DeletedBytes), p.Referenced, p.Recent)
	})
}

// blobSources selects where references are searched, in addition to the running mesh.
type blobSources struct {
	Backup []string `help:"Also count the references in this backup file. Repeatable." placeholder:"FILE" sep:"none"`
}

func (s *blobSources) collect(a *app) (blobgc.References, error) {
	temp, err := os.MkdirTemp("", "waybill-blobs-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(temp) //nolint:errcheck // the references are complete without that
	current := filepath.Join(temp, "mesh.tar.zst")
	if err := copyMeshForBlobs(a, current); err != nil {
		return nil, err
	}
	references := blobgc.References{}
	for _, name := range append([]string{current}, s.Backup...) {
		f, err := backup.Open(a.ctx, name, a.byteProgress("verifying"))
		if err != nil {
			return nil, err
		}
		if err := cmp.Or(references.AddBackup(a.ctx, f, a.byteProgress("searching")), f.Close()); err != nil {
			return nil, err
		}
	}
	return references, nil
}

// copyMeshForBlobs writes a backup of the mesh to file. It returns CONFLICT if that may lack references.
func copyMeshForBlobs(a *app, file string) error {
	if err := checkBrokersAreEmpty(a); err != nil {
		return err
	}
	nc, err := a.connect()
	if err != nil {
		return err
	}
	defer nc.Close()
	m, err := backup.Create(a.ctx, nc, file, backup.CreateOptions{Actor: actorName(), Progress: a.byteProgress("copying")})
	if err != nil {
		return a.withServiceHint(err)
	}
	if m.Mesh.Paused {
		return protocol.Errorf(protocol.CodeConflict, "this mesh is a paused copy, which lacks the newer references of its original: connect to the original, or run `%s`", a.command("mesh resume"))
	}
	return checkBrokersAreEmpty(a) // a message may have moved to a broker meanwhile
}

func checkBrokersAreEmpty(a *app) error {
	all, err := request(a, admin.Brokers, true)
	for i := range all {
		if b := &all[i]; b.Kind != protocol.BrokerBuiltin && (!b.Counted || b.UnavailableReason != "" || b.Stored()+b.PendingOps > 0) {
			return protocol.Errorf(protocol.CodeConflict, "broker %s may hold messages, whose blob references Waybill cannot read: "+
				"try again when `waybill broker ls` shows it as empty, or route its queues to builtin and drain it", b.Name)
		}
	}
	return err
}
