package functions

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry/internal/meshconfig"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

func worker(name, namespace string, functions ...string) wire.Worker {
	w := wire.Worker{ID: "secret-" + name, Name: name, Namespace: namespace}
	for _, id := range functions {
		w.Functions = append(w.Functions, clientwire.ServedFunction{Namespace: namespace, ID: id})
	}
	return w
}

// serve serves the built-in functions of a mesh with the given workers.
func serve(t *testing.T, workers ...wire.Worker) *registrytest.Env {
	t.Helper()
	env := registrytest.New(t)
	service, err := mesh.NewService(env.Conn, mesh.ServiceOptions{Name: "registry", Instance: "a", Logger: env.Logger})
	registrytest.NoError(t, err)
	t.Cleanup(func() { registrytest.NoError(t, service.Stop(meshtest.Context(t))) })
	configuration := meshconfig.New(meshconfig.Options{Bucket: env.Bucket})
	registrytest.NoError(t, New(env.Conn, configuration, func(context.Context) ([]wire.Worker, error) { return workers, nil }, env.Logger).Serve(service))
	return env
}

func call[R any](t *testing.T, env *registrytest.Env, id, input string) (R, error) {
	t.Helper()
	return mesh.Request[R](meshtest.Context(t), env.Conn, clientwire.FunctionSubject(protocol.DefaultNamespace, id), json.RawMessage(input))
}

func TestFunctionInfo_ListsWorkersOfNamespace(t *testing.T) {
	env := serve(t, worker("b", "shop", "f"), worker("a", "shop", "f"), worker("a", "shop", "f"), worker("c", "other", "f"))
	info, err := call[wire.FunctionDetail](t, env, clientwire.FunctionFunctionsInfo, `{"function_id":"f","namespace":"shop"}`)
	registrytest.NoError(t, err)
	registrytest.Equal(t, "workers", info.Workers, []string{"a", "b"})
	_, err = call[wire.FunctionDetail](t, env, clientwire.FunctionFunctionsInfo, `{"function_id":"f"}`)
	registrytest.WantError(t, err, protocol.CodeFunctionNotFound, "namespace default")
}

func TestWorkersList_AddsBuiltinWorkerAndHidesIDs(t *testing.T) {
	env := serve(t, worker("a", "shop", "g", "f"), worker("b", "other"))
	raw, err := call[json.RawMessage](t, env, clientwire.FunctionWorkersList, `{"namespace":"shop"}`)
	registrytest.NoError(t, err)
	registrytest.Equal(t, "reply contains a worker id", strings.Contains(string(raw), "secret"), false)
	var list wire.WorkersList
	registrytest.NoError(t, json.Unmarshal(raw, &list))
	got := map[string][]string{}
	for _, w := range list.Workers {
		got[w.Name] = w.Functions
	}
	registrytest.Equal(t, "functions by worker", got, map[string][]string{"a": {"f", "g"}, wire.MeshWorker: clientwire.ProjectFunctions()})
}

func TestDiscardMessage_RequiresAndForwardsMessageID(t *testing.T) {
	env := serve(t)
	var requests registrytest.Recorder[wire.DLQOpRequest]
	registrytest.Respond(t, env, wire.OpDLQDiscard.Subject, func(_ string, q wire.DLQOpRequest) (wire.DLQOpReply, error) {
		requests.Add(q)
		return wire.DLQOpReply{Count: 1}, nil
	})
	_, err := call[wire.MessageReply](t, env, clientwire.FunctionDiscardMessage, `{"queue":"news::@g"}`)
	registrytest.WantError(t, err, protocol.CodeInvalidArgs, "message_id")
	reply, err := call[wire.MessageReply](t, env, clientwire.FunctionDiscardMessage, `{"queue":"news::@g","message_id":"m"}`)
	registrytest.NoError(t, err)
	registrytest.Equal(t, "reply", reply, wire.MessageReply{Queue: "news::@g", MessageID: "m", Redriven: 1})
	registrytest.Equal(t, "requests", requests.Take(), []wire.DLQOpRequest{{Queue: "news::@g", MessageID: "m", Actor: "function"}})
}

func TestEncodeDeadLetters_OmitsPayloadsButNotMessages(t *testing.T) {
	var letters []protocol.DeadLetter
	for _, payload := range []string{`{"a":1}`, "text", "\xff", strings.Repeat("x", 600), strings.Repeat("x", 600), `{"cut":`} {
		var letter protocol.DeadLetter
		letter.Payload, letter.SizeBytes = []byte(payload), len(payload)
		letters = append(letters, letter)
	}
	letters[5].SizeBytes++ // the DLQ service returned only a prefix
	encoded, err := encodeDeadLetters(letters, 1400)
	registrytest.NoError(t, err)
	var got []string
	for _, text := range encoded {
		var m wire.DLQMessage
		registrytest.NoError(t, json.Unmarshal(text, &m))
		got = append(got, fmt.Sprintf("%.7s %v", m.Payload, m.Truncated))
	}
	registrytest.Equal(t, "payloads", got, []string{`{"a":1} false`, `"text" false`, `"/w==" false`, `"xxxxxx false`, "null true", "null true"})
}
