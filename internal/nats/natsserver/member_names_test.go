package natsserver

import (
	"maps"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
)

func TestMemberNames_SurviveRestartUntilRemoval(t *testing.T) {
	const unknown = "Server name unknown at this time"
	dir := t.TempDir()
	new(memberNames).update(dir, []*server.PeerInfo{{Name: "n2", Peer: "id2"}, {Name: "n3", Peer: "id3"}})

	var restarted memberNames
	restarted.load(dir)
	offline, unseen := &server.PeerInfo{Name: unknown, Peer: "id2"}, &server.PeerInfo{Name: unknown, Peer: "id4"}
	if got, other := restarted.of(offline), restarted.of(unseen); got != "n2" || other != "id4" {
		t.Errorf("got the names %q and %q, want n2 and the id of the node that was never seen", got, other)
	}
	restarted.update(dir, []*server.PeerInfo{offline, unseen})
	if got, want := restarted.all(), map[string]string{"id2": "n2"}; !maps.Equal(got, want) {
		t.Errorf("got %v after the removal of n3, want %v", got, want)
	}
}
