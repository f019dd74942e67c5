package natsserver

import (
	"cmp"
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"sync/atomic"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/waybill-mq/waybill/internal/nats/cluster"
)

// memberNamesFile, in the store directory, maps the peer ids of the other members to their names. It is only a cache.
const memberNamesFile = "members.json"

// memberNames remembers the names of the other members across a restart. JetStream stores only their ids, so the status
// could not name a failed node once the others had restarted, as they do on standby. The zero value knows no name.
type memberNames struct {
	byID atomic.Pointer[map[string]string]
}

// load reads the names from the store directory.
func (m *memberNames) load(dir string) {
	var names map[string]string
	if data, err := os.ReadFile(filepath.Join(dir, memberNamesFile)); err == nil && json.Unmarshal(data, &names) == nil {
		m.byID.Store(&names)
	}
}

// all returns the names by peer id. The caller must not modify them.
func (m *memberNames) all() map[string]string { return *cmp.Or(m.byID.Load(), new(map[string]string)) }

// of returns the name of a member, or its id if the name is unknown.
func (m *memberNames) of(member *server.PeerInfo) string {
	return cmp.Or(m.all()[member.Peer], cluster.NodeName(member.Name, member.Peer))
}

// update replaces the names with those of the current members, and writes them if they have changed.
func (m *memberNames) update(dir string, members []*server.PeerInfo) {
	names := map[string]string{}
	for _, member := range members {
		if name := m.of(member); name != member.Peer {
			names[member.Peer] = name
		}
	}
	if len(names) == 0 || maps.Equal(names, m.all()) {
		return
	}
	m.byID.Store(&names)
	if data, err := json.Marshal(names); err == nil {
		_ = os.WriteFile(filepath.Join(dir, memberNamesFile), data, 0o600) // without the file, the status shows ids
	}
}
