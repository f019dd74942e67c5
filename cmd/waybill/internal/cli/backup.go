package cli

import (
	"cmp"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/internal/storage/backup"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const remoteBrokersNote = "messages on external brokers (RabbitMQ, Artemis, Pulsar and Redis) are not included"

// standardStream is the file name that selects stdout for a backup and stdin for a restore.
const standardStream = "-"

type backupCmd struct {
	File      string `arg:"" help:"File to create, such as mesh.tar.zst, or - for stdout." type:"path"`
	Overwrite bool   `help:"Replace the file if it exists, once the new backup is complete."`
}

// backupResult is the JSON output of waybill backup and waybill restore.
type backupResult struct {
	File    string    `json:"file"`
	MeshID  string    `json:"mesh_id"`
	Began   time.Time `json:"began"`
	Version string    `json:"version"`
	Secured bool      `json:"secured"`
	Bytes   int64     `json:"bytes"` // before compression
	Note    string    `json:"note"`
	// Replicas is the replica count of the restored mesh, or 0 if nothing was restored.
	Replicas int `json:"replicas,omitempty"`
	// Paused reports whether the restored mesh waits for waybill mesh resume.
	Paused bool `json:"paused,omitempty"`
}

func newBackupResult(file string, m *backup.Manifest) backupResult {
	return backupResult{File: file, MeshID: m.Mesh.ID, Began: m.Began, Version: m.Version, Secured: m.Secured, Bytes: m.Bytes(), Note: remoteBrokersNote}
}

func (c *backupCmd) Run(a *app) error {
	switch {
	case c.File != standardStream:
	case c.Overwrite || a.flags.JSON:
		return protocol.Errorf(protocol.CodeInvalidArgs, "--overwrite and --json do not apply to a backup on stdout: omit them, or name a file")
	case isTerminal(a.stdout):
		return protocol.Errorf(protocol.CodeInvalidArgs, "stdout is a terminal: redirect it to a file or a pipe, and add -T to docker compose run")
	}
	nc, err := a.connect()
	if err != nil {
		return err
	}
	defer nc.Close()
	o := backup.CreateOptions{Overwrite: c.Overwrite, Actor: actorName(), Progress: a.byteProgress("copying")}
	var m *backup.Manifest
	report, target := a.printf, c.File
	if c.File == standardStream {
		report, target = a.hintf, "stdout"
		m, err = backup.Write(a.ctx, nc, a.stdout, o)
	} else {
		m, err = backup.Create(a.ctx, nc, c.File, o)
	}
	if err != nil {
		return a.withServiceHint(err)
	}
	return a.show(newBackupResult(c.File, m), func() {
		report("backed up %s of data to %s", byteSize(m.Bytes()), target)
		report("the file contains payloads and secrets, and is not encrypted; %s", remoteBrokersNote)
	})
}

// byteProgress returns a function that prints the progress of an activity to stderr: when it is first
// called, and then every two seconds.
func (a *app) byteProgress(activity string) backup.Progress {
	var next time.Time
	return func(done, total int64) {
		if now := time.Now(); now.After(next) {
			next = now.Add(2 * time.Second)
			a.hintf("%s: %d%% of %s", activity, 100*done/max(total, 1), byteSize(total))
		}
	}
}

type restoreCmd struct {
	File     string `arg:"" help:"File that waybill backup created, or - for stdin." type:"path"`
	Data     string `help:"Restore into this empty or missing data directory of a single node, instead of into the NATS servers at --nats." placeholder:"DIR" type:"path" xor:"target,replicas,insecure"`
	Verify   bool   `help:"Only verify the file; restore nothing." xor:"target,replicas,insecure,resume"`
	Resume   bool   `help:"Let the restored mesh act as soon as it starts. Stop the original mesh first. By default, it is paused until waybill mesh resume." xor:"resume"`
	Replicas int    `help:"Number of NATS servers that store each message of the restored mesh. Default 3 on a cluster, otherwise 1." placeholder:"N" xor:"replicas"`
	Shards   int    `help:"Redistribute the messages over this many router shards, at most 256. Stop publishers and workers before the backup. Default: the count of the backup." placeholder:"N"`
	Insecure bool   `help:"Allow restoring a secured mesh into NATS servers without authentication. Anyone who can connect may read its messages and secrets." xor:"insecure"`
}

func (c *restoreCmd) Run(a *app) error {
	if err := cmp.Or(layout.CheckReplicas(c.Replicas), layout.CheckShards(c.Shards)); err != nil {
		return err
	}
	f, err := c.open(a)
	if err != nil {
		return err
	}
	defer f.Close() //nolint:errcheck // only read from
	result := newBackupResult(c.File, &f.Manifest)
	if err := f.Convert(a.ctx, c.Shards, a.byteProgress("converting")); err != nil {
		return err
	}
	outcome := c.source() + " is intact"
	if !c.Verify {
		if result.Replicas, err = c.restore(a, f); err != nil {
			return err
		}
		outcome, result.Paused = "restored "+c.source(), !c.Resume
	}
	return a.show(result, func() {
		a.printf("%s: %s of data from %s; %s", outcome, byteSize(result.Bytes), result.Began.Format(time.RFC3339), remoteBrokersNote)
		switch {
		case c.Verify:
		case c.Data == "":
			a.printf("replicas: %d; nodes that run with --await-restore now start their services; otherwise start the services", result.Replicas)
		case result.Secured:
			a.printf("next: waybill up --data %s --config FILE, where FILE is the mesh's waybill.yaml", shellQuote(c.Data))
		default:
			a.printf("next: waybill up --data %s", shellQuote(c.Data))
		}
		if result.Paused {
			a.printf("the mesh starts paused: you can inspect it, but it accepts and delivers no message, and contacts no broker or webhook")
			a.printf("to recover with it, stop the original mesh and run: %s", c.resumeCommand(a))
		}
	})
}

// resumeCommand returns the command that resumes the restored mesh. A data directory has no address yet, and the user's
// default address is usually that of the original mesh.
func (c *restoreCmd) resumeCommand(a *app) string {
	if c.Data == "" {
		return a.command("mesh resume")
	}
	return "waybill mesh resume --nats URL, where URL is the NATS address that waybill up prints for the restored mesh"
}

// source returns the name of the backup for messages.
func (c *restoreCmd) source() string {
	if c.File == standardStream {
		return "the backup on stdin"
	}
	return c.File
}

func (c *restoreCmd) open(a *app) (*backup.File, error) {
	progress := a.byteProgress("verifying")
	switch {
	case c.File != standardStream:
		return backup.Open(a.ctx, c.File, progress)
	case isTerminal(a.stdin):
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "stdin is a terminal: redirect it from the backup file, and add -T to docker compose run")
	default:
		return backup.Read(a.ctx, c.source(), a.stdin, progress)
	}
}

func (c *restoreCmd) restore(a *app, f *backup.File) (replicas int, err error) {
	o := backup.RestoreOptions{Replicas: c.Replicas, Insecure: c.Insecure, Resume: c.Resume, Progress: a.byteProgress("restoring"), Logger: a.log(slog.LevelWarn)}
	if c.Data != "" {
		o.Insecure = true // the temporary server has no listener
		return 1, natsserver.Restore(a.ctx, c.Data, f.Manifest.Secured, o.Logger, func(nc *nats.Conn) error {
			_, err := f.Restore(a.ctx, nc, o)
			return err
		})
	}
	nc, err := a.connect()
	if err != nil {
		return 0, err
	}
	defer nc.Close()
	if old := f.Manifest.Mesh; c.Shards == 0 && old.Services["router"].Shards == 1 && old.Cluster == "" && nc.ConnectedClusterName() != "" {
		return 0, protocol.Errorf(protocol.CodeInvalidArgs, "the backup has 1 router shard, so only one router of the cluster would handle messages; "+
			"nothing was restored: pass --shards %d to spread the load, or --shards 1 to keep the count", layout.ClusterShards)
	}
	record, err := f.Restore(a.ctx, nc, o)
	if err != nil {
		return 0, err
	}
	return record.Replicas, nil
}
