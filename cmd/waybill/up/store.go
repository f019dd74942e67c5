package up

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/nats/filestore"
	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// storeFile is the file in the data directory that records the location of the JetStream store, if
// the store is not in the data directory itself.
const storeFile = "store"

// storeDir returns the store's directory. The configuration determines it at the first start on a
// data directory; later changes have no effect.
func (m *Mesh) storeDir() (string, error) {
	requested := m.o.Data
	if path := config.BuiltinOf(config.Check(m.o.Seed.Merge(m.o.Change)).Config.Adapter).FilePath; path != "" {
		requested = resolvePath(m.o.Data, path)
	}
	current, err := m.recordedStoreDir()
	if err != nil {
		return "", fmt.Errorf("failed to locate the directory of the JetStream store: %w", err)
	}
	if current == "" {
		return requested, m.recordStoreDir(requested)
	}
	if requested != m.o.Data && requested != current {
		m.o.Logger.Warn("ignoring file_path because the store location is fixed at the first start", "store", current, "requested", requested)
	}
	return current, nil
}

// resolvePath resolves path relative to dir, unless path is absolute.
func resolvePath(dir, path string) string {
	if filepath.IsAbs(path) {
		return filepath.Clean(path)
	}
	return filepath.Join(dir, path)
}

// checkStoreExists returns NOT_FOUND if no mesh was ever started on the data directory.
func (m *Mesh) checkStoreExists() error {
	current, err := m.recordedStoreDir()
	if err == nil && current == "" {
		err = protocol.Errorf(protocol.CodeNotFound, "no mesh found in %s: specify the data directory of waybill up", m.o.Data)
	}
	return err
}

// recordedStoreDir returns the directory of the existing store, or "" if there is none yet.
func (m *Mesh) recordedStoreDir() (string, error) {
	text, err := os.ReadFile(filepath.Join(m.o.Data, storeFile))
	if err == nil {
		return resolvePath(m.o.Data, strings.TrimSpace(string(text))), nil
	}
	if !errors.Is(err, os.ErrNotExist) {
		return "", err
	}
	_, err = os.Stat(filepath.Join(m.o.Data, filestore.DirName))
	if errors.Is(err, os.ErrNotExist) {
		return "", nil
	}
	return m.o.Data, err
}

// recordStoreDir records the store's location. A location inside the data directory is recorded as
// a relative path, so that the directory can be moved.
func (m *Mesh) recordStoreDir(dir string) error {
	if dir == m.o.Data {
		return nil
	}
	path := dir
	if inside, err := filepath.Rel(m.o.Data, dir); err == nil && filepath.IsLocal(inside) {
		path = inside
	}
	if err := os.MkdirAll(m.o.Data, 0o700); err != nil {
		return fmt.Errorf("failed to create the data directory: %w", err)
	}
	return os.WriteFile(filepath.Join(m.o.Data, storeFile), []byte(path+"\n"), 0o600)
}

// slack returns how many bytes of obsolete records an in-memory stream may hold, beyond twice its
// live size, before it is compacted. For streams on disk it returns 0, which makes each service
// derive that allowance from the size of the disk.
func (m *Mesh) slack() int64 {
	if !m.inMemory {
		return 0
	}
	return ledger.SlackForCapacity(quota.MemoryStoreSize(quota.MemoryLimit()))
}

// watchStore marks the mesh as failed if NATS disables its JetStream store.
func (m *Mesh) watchStore() {
	if err := m.nats.Watch(m.stopping); err != nil {
		m.fail(err)
	}
}
