package harness

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/nats-io/nats.go/jetstream"
)

// AwaitReplicated waits until all nodes are ready and every replica of every stream has caught up,
// so that the cluster can lose any one node or disk.
func (c *Nodes) AwaitReplicated() {
	c.t.Helper()
	c.AwaitReady()
	js, err := jetstream.New(c.nc)
	if err != nil {
		c.t.Fatal(err)
	}
	current := make(map[string]bool) // under load, a replica is current only intermittently
	if !poll(Timeout, func() bool { err = c.checkReplicas(js, current); return err == nil }) {
		c.t.Fatalf("replication is incomplete after %v: %v", Timeout, err)
	}
}

// checkReplicas adds the replicas that have caught up to current. It returns an error if any replica
// has not yet been current.
func (c *Nodes) checkReplicas(js jetstream.JetStream, current map[string]bool) (lagging error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), requestTimeout)
	defer cancel()
	names := js.StreamNames(ctx)
	for name := range names.Name() {
		stream, err := js.Stream(ctx, name)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		info := stream.CachedInfo()
		if info.Cluster == nil || info.Cluster.Leader == "" || len(info.Cluster.Replicas) != info.Config.Replicas-1 {
			return fmt.Errorf("%s has no leader or lacks a replica: %+v", name, info.Cluster)
		}
		for _, r := range info.Cluster.Replicas {
			key := name + " on " + r.Name
			current[key] = current[key] || r.Current && !r.Offline && c.hasCopy(r.Name, info)
			if !current[key] {
				lagging = fmt.Errorf("%s is not current: %+v", key, *r)
			}
		}
	}
	return errors.Join(names.Err(), lagging)
}

// hasCopy reports whether a node stores data of a stream that has messages. The leader of an idle
// stream reports a replica as current even if its disk was wiped since the last write.
func (c *Nodes) hasCopy(node string, info *jetstream.StreamInfo) bool {
	if info.State.Msgs == 0 || info.Config.Storage == jetstream.MemoryStorage {
		return true
	}
	dir := filepath.Join(c.Node(node).Data, "jetstream", "$G", "streams", info.Config.Name, "msgs")
	files, _ := os.ReadDir(dir) // a missing directory has no files
	for _, f := range files {
		if stat, err := f.Info(); err == nil && filepath.Ext(f.Name()) == ".blk" && stat.Size() > 0 {
			return true
		}
	}
	return false
}
