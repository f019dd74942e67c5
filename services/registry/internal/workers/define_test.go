package workers

import (
	"encoding/json"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

func TestDefine_ValidatesWithInheritedOptions(t *testing.T) {
	env := registrytest.New(t)
	env.AddShards(t, "router", 1)
	registrytest.Respond(t, env, wire.SubjectRouterShard+"*.*", func(string, protocol.Empty) (protocol.Empty, error) { return protocol.Empty{}, nil })
	d := newDirectory(env)
	for _, c := range []struct{ queue, patch, stored, refusal string }{
		{queue: "e/r", patch: `{"on_dead_letter":"block"}`, refusal: "requires type fifo"},
		{queue: "e/r", patch: `{"serial":true}`, refusal: "requires type fifo"},
		{queue: "*/r", patch: `{"type":"fifo","on_dead_letter":"divert","backoff_ms":500}`, stored: "type fifo, on_dead_letter divert, backoff_ms 500"},
		{queue: "e/r", patch: `{"on_dead_letter":"block"}`, stored: "on_dead_letter block"},
		{queue: "e/r", patch: `{"group_field":"g"}`, stored: "group_field g, on_dead_letter block"},
		{queue: "e/r", patch: `{"backoff_max_ms":100}`, refusal: "backoff_ms 500"},
		{queue: "e/r", patch: `{"serial":true}`, stored: "type fifo, serial true, on_dead_letter block"},
		{queue: "e/r", patch: `{"type":"concurrent"}`, stored: "type concurrent"},
	} {
		var patch wire.OptionPatch
		registrytest.NoError(t, json.Unmarshal([]byte(c.patch), &patch))
		reply, err := d.Define(t.Context(), scope.QueuePrefix+c.queue, patch)
		if c.refusal != "" {
			registrytest.WantError(t, err, protocol.CodeInvalidArgs, c.refusal)
			continue
		}
		registrytest.NoError(t, err)
		registrytest.Equal(t, "warnings for "+c.patch, len(reply.Warnings), 0)
		doc, _, err := d.store.policy(t.Context(), reply.Queue)
		registrytest.NoError(t, err)
		registrytest.Equal(t, "options after "+c.patch, doc.Options.Describe(), c.stored)
	}
}
