package functions

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/mesh/meshtest"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry/internal/meshconfig"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

func worker(name, namespace string, functions ...string) protocol.Worker {
	w := protocol.Worker{ID: "secret-" + name, Name: name, Namespace: namespace}
	for _, id := range functions {
		w.Functions = append(w.Functions, protocol.ServedFunction{DeclaredFunction: protocol.DeclaredFunction{FunctionSpec: protocol.FunctionSpec{Namespace: namespace, ID: id}}})
	}
	return w
}

// serve serves the built-in functions of a mesh with the given workers.
func serve(t *testing.T, workers ...protocol.Worker) *registrytest.Env {
	t.Helper()
	env := registrytest.New(t)
	service, err := mesh.NewService(env.Conn, mesh.ServiceOptions{Name: "registry", Instance: "a", Logger: env.Logger})
	registrytest.NoError(t, err)
	t.Cleanup(func() { registrytest.NoError(t, service.Stop(meshtest.Context(t))) })
	configuration := meshconfig.New(meshconfig.Options{Bucket: env.Bucket})
	registrytest.NoError(t, New(env.Conn, configuration, func(context.Context) ([]protocol.Worker, error) { return workers, nil }, env.Logger).Serve(service))
	return env
}

func call[R any](t *testing.T, env *registrytest.Env, id, input string) (R, error) {
	t.Helper()
	return mesh.Request[R](meshtest.Context(t), env.Conn, protocol.FunctionSubject(protocol.DefaultNamespace, id), json.RawMessage(input))
}

func TestFunctionInfo_ListsWorkersOfNamespace(t *testing.T) {
	env := serve(t, worker("b", "shop", "f"), worker("a", "shop", "f"), worker("a", "shop", "f"), worker("c", "other", "f"))
	info, err := call[protocol.FunctionDetail](t, env, protocol.FunctionFunctionsInfo, `{"function_id":"f","namespace":"shop"}`)
	registrytest.NoError(t, err)
	registrytest.Equal(t, "workers", info.Workers, []string{"a", "b"})
	_, err = call[protocol.FunctionDetail](t, env, protocol.FunctionFunctionsInfo, `{"function_id":"f"}`)
	registrytest.WantError(t, err, protocol.CodeFunctionNotFound, "namespace default")
}

func TestWorkersList_AddsBuiltinWorkerAndHidesIDs(t *testing.T) {
	env := serve(t, worker("a", "shop", "g", "f"), worker("b", "other"))
	raw, err := call[json.RawMessage](t, env, protocol.FunctionWorkersList, `{"namespace":"shop"}`)
	registrytest.NoError(t, err)
	registrytest.Equal(t, "reply contains a worker id", strings.Contains(string(raw), "secret"), false)
	var list protocol.WorkersList
	registrytest.NoError(t, json.Unmarshal(raw, &list))
	got := map[string][]string{}
	for _, w := range list.Workers {
		got[w.Name] = w.Functions
	}
	registrytest.Equal(t, "functions by worker", got, map[string][]string{"a": {"f", "g"}, protocol.MeshWorker: protocol.ProjectFunctions()})
}

func TestDiscardMessage_RequiresAndForwardsMessageID(t *testing.T) {
	env := serve(t)
	var requests registrytest.Recorder[protocol.DLQOpRequest]
	registrytest.Respond(t, env, protocol.OpDLQDiscard.Subject, func(_ string, q protocol.DLQOpRequest) (protocol.DLQOpReply, error) {
		requests.Add(q)
		return protocol.DLQOpReply{Count: 1}, nil
	})
	_, err := call[protocol.MessageReply](t, env, protocol.FunctionDiscardMessage, `{"queue":"news::@g"}`)
	registrytest.WantError(t, err, protocol.CodeInvalidArgs, "message_id")
	reply, err := call[protocol.MessageReply](t, env, protocol.FunctionDiscardMessage, `{"queue":"news::@g","message_id":"m"}`)
	registrytest.NoError(t, err)
	registrytest.Equal(t, "reply", reply, protocol.MessageReply{Queue: "news::@g", MessageID: "m", Redriven: 1})
	registrytest.Equal(t, "requests", requests.Take(), []protocol.DLQOpRequest{{Queue: "news::@g", MessageID: "m", Actor: "function"}})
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
		var m protocol.DLQMessage
		registrytest.NoError(t, json.Unmarshal(text, &m))
		got = append(got, fmt.Sprintf("%.7s %v", m.Payload, m.Truncated))
	}
	registrytest.Equal(t, "payloads", got, []string{`{"a":1} false`, `"text" false`, `"/w==" false`, `"xxxxxx false`, "null true", "null true"})
}
