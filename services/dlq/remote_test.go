package dlq_test

import (
	"encoding/json"
	"errors"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/mesh/meshtest"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// listRemote lists a queue whose router shard replies with page, given the requested offset.
func listRemote(t *testing.T, page func(skip int) protocol.BrokerDLQPage) (protocol.DLQPage, error) {
	t.Helper()
	m := startMesh(t)
	_, err := m.Conn.Subscribe(protocol.SubjectRouterShard+"*."+protocol.VerbDLQList, func(request *nats.Msg) {
		var q protocol.BrokerDLQListRequest
		decodeErr := json.Unmarshal(request.Data, &q)
		body, err := json.Marshal(page(q.Skip))
		if err := errors.Join(decodeErr, err, request.Respond(body)); err != nil {
			t.Error(err)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	return mesh.Request[protocol.DLQPage](meshtest.Context(t), m.Conn, protocol.SubjectDLQList, protocol.DLQListRequest{Queue: queueOf(0)})
}

// A message can be dead-lettered more than once, so consecutive replies may start with the same ID.
func TestList_ContinuesTruncatedRemoteReply(t *testing.T) {
	t.Parallel()
	got, err := listRemote(t, func(skip int) protocol.BrokerDLQPage {
		return protocol.BrokerDLQPage{Total: 3, DeadLetters: []protocol.DeadLetter{{MessageID: "same", Generation: uint32(skip)}}, Order: []int64{int64(skip)}}
	})
	if err != nil || len(got.DeadLetters) != 3 || got.DeadLetters[2].Generation != 2 {
		t.Errorf("got %+v, %v, want generations 0 to 2", got, err)
	}
}

func TestList_RejectsRemoteReplyWithoutSortKeys(t *testing.T) {
	t.Parallel()
	_, err := listRemote(t, func(int) protocol.BrokerDLQPage {
		return protocol.BrokerDLQPage{Total: 1, DeadLetters: make([]protocol.DeadLetter, 1)}
	})
	if protocol.CodeOf(err) != protocol.CodeInternal {
		t.Errorf("got %v, want INTERNAL", err)
	}
}
