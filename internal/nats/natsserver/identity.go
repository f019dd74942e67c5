package natsserver

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/waybill-mq/waybill/internal/nats/filestore"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// identityFile, in the store directory of a cluster node, contains the node's identity.
const identityFile = "cluster-node.json"

// identity holds the properties of a cluster node that belong to its data.
type identity struct {
	// Name determines the node's id in every Raft group.
	Name string `json:"name"`
	// Secured reports whether clients must log in. It is fixed because the users of a cluster that
	// has run without authentication cannot be trusted, and a node that starts later cannot know that.
	Secured bool `json:"secured"`
	// StorageID is the layout.Record.StorageID of the node's cluster. It is empty until the node has
	// joined a cluster that holds a mesh.
	StorageID string `json:"storage_id,omitempty"`
}

// readIdentity returns the identity stored in dir, or nil if dir does not belong to a cluster node.
func readIdentity(dir string) (*identity, error) {
	file := filepath.Join(dir, identityFile)
	data, err := os.ReadFile(file)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil //nolint:nilnil // a single node has no identity
	}
	if err != nil {
		return nil, fmt.Errorf("failed to read the identity of the cluster node: %w", err)
	}
	id := &identity{}
	if err := json.Unmarshal(data, id); err != nil {
		return nil, protocol.Errorf(protocol.CodeConflict, "%s is corrupt, and nothing was changed: copy that file from another node, and set its \"name\" to that of this node", file)
	}
	return id, nil
}

// write stores the identity in dir, atomically and durably.
func (id *identity) write(dir string) error {
	if stored, _ := readIdentity(dir); stored != nil && *stored == *id {
		return nil // a node with a slow disk reaches standby without a flush
	}
	data, err := json.Marshal(id)
	if err == nil {
		err = filestore.ReplaceFile(dir, identityFile, data)
	}
	if err != nil {
		return fmt.Errorf("failed to store the identity of the cluster node: %w", err)
	}
	return nil
}

// checkIdentity returns the identity of the cluster node that o starts, or nil for a single node. It
// returns CONFLICT if the store was created for another kind of server or another node.
func (o Options) checkIdentity() (*identity, error) {
	const migrate = "copy the mesh with `waybill backup` and `waybill restore`"
	stored, err := readIdentity(o.StoreDir)
	conflict := func(format string, args ...any) (*identity, error) {
		return nil, protocol.Errorf(protocol.CodeConflict, "the data in %s belongs to %s", o.StoreDir, fmt.Sprintf(format, args...))
	}
	switch {
	case err != nil, stored == nil && o.Cluster == nil:
		return nil, err
	case stored == nil:
		if streams, err := filestore.New(o.StoreDir, 0).Streams(); err != nil || len(streams) > 0 {
			return conflict("a single node and cannot join a cluster: start every node with a new --data directory, and %s", migrate)
		}
		return &identity{Name: o.Name, Secured: o.Users != nil}, nil
	case o.InProcessOnly:
		return conflict("the cluster node %s and cannot be opened offline: start the cluster and run the command without --data", stored.Name)
	case o.Cluster == nil:
		return conflict("the cluster node %s and cannot be served alone: start it with --name %[1]s, --cluster-listen and --peers; to return to a single node, %s", stored.Name, migrate)
	case stored.Name != o.Name:
		return conflict("the cluster node %s, not %s: start it with --name %[1]s, or give the new node a new --data directory", stored.Name, o.Name)
	case stored.Secured && o.Users == nil:
		return conflict("a cluster that requires authentication, but auth is not configured: pass --config with the mesh's waybill.yaml")
	case !stored.Secured && o.Users != nil:
		return conflict("a cluster without authentication, which cannot be enabled later: start every node with a new --data directory, and %s", migrate)
	}
	return stored, nil
}
