package backup

import (
	"errors"
	"fmt"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/layout"
)

// inventory lists the streams of a backup file. It finds what a checksum cannot, a file that was
// written with the wrong content, before a restore changes anything.
type inventory []storedStream

type storedStream struct {
	name  string
	last  uint64 // highest sequence
	bytes int
}

// maxStreams exceeds the number of streams of a mesh with the highest shard counts.
const maxStreams = 1000

// add records an encoded batch. It fails unless the batches of a stream are adjacent and in order.
func (v *inventory) add(stream string, content []byte) error {
	batch, err := decodeBatch(content)
	if err != nil {
		return err
	}
	if v.index(stream) < 0 {
		*v = append(*v, storedStream{name: stream})
	}
	s := &(*v)[len(*v)-1]
	for i := range batch {
		if s.name != stream || batch[i].Seq <= s.last {
			return fmt.Errorf("the messages of stream %.64q are out of order", stream)
		}
		s.last = batch[i].Seq
	}
	s.bytes += len(content)
	if len(*v) > maxStreams || stream == usersStream && s.bytes > maxEntrySize { // a restore holds the users in memory
		return errors.New("it has too many streams or users")
	}
	return nil
}

func (v *inventory) index(stream string) int {
	return slices.IndexFunc(*v, func(s storedStream) bool { return s.name == stream })
}

// check fails unless the manifest describes a valid mesh and the streams are those of that mesh.
func (v *inventory) check(m *Manifest) error {
	if m.Format != formatVersion || m.Mesh == nil {
		return errors.New("the manifest describes no mesh")
	}
	for name, s := range m.Mesh.Services {
		if !slices.Contains(layout.ShardedServices(), name) || s.Shards < 1 || s.Shards > layout.MaxShards {
			return fmt.Errorf("the manifest has the service %.64q with %d shards", name, s.Shards)
		}
	}
	for _, s := range *v {
		if !slices.ContainsFunc(m.Streams, func(listed Stream) bool { return listed.Name == s.name }) {
			return fmt.Errorf("it contains the unknown stream %.64q", s.name)
		}
	}
	stores := m.Mesh.Stores()
	for _, s := range m.Streams {
		if !slices.ContainsFunc(stores, func(store layout.Store) bool { return store.Name == s.Name && isCopied(&store) }) {
			return fmt.Errorf("the manifest, written by Waybill %.32q, lists the unknown stream %.64q", m.Version, s.Name)
		}
		if i := v.index(s.Name); s.Last > 0 && (i < 0 || (*v)[i].last < s.Last) {
			return fmt.Errorf("stream %s ends before sequence %d", s.Name, s.Last)
		}
	}
	return nil
}
