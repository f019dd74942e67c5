package jswait_test

import (
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
)

// The test answers first like the server n1 after it has lost its disk, and then like the leader n2.
func TestLeaderInfo_IgnoresReplicaThatNamesLeader(t *testing.T) {
	s := jslogtest.RunServer(t, t.TempDir(), func(o *server.Options) {
		o.JetStream, o.Cluster = false, server.ClusterOpts{Name: "c", Host: "127.0.0.1", Port: -1}
	})
	nc := jslogtest.Connect(t, s.ClientURL())
	_, err := nc.Subscribe("$JS.API.STREAM.INFO.S", func(m *nats.Msg) {
		_ = m.Respond([]byte(`{"state":{"last_seq":0},"cluster":{"leader":"n2","replicas":[{"name":"n2"},{"name":"n3"}]}}`))
		_ = m.Respond([]byte(`{"state":{"last_seq":7},"cluster":{"leader":"n2","replicas":[{"name":"n1"},{"name":"n3"}]}}`))
	})
	if err != nil {
		t.Fatal(err)
	}
	if info, err := jswait.LeaderInfo(meshtest.Context(t), nc, "S"); err != nil || info.State.LastSeq != 7 {
		t.Errorf("got %+v, %v; want the last sequence 7", info, err)
	}
}
