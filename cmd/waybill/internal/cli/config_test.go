package cli

import (
	"fmt"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/services/router"
)

func TestConfigCheck_RefusesMaxPayloadThatStartupLowers(t *testing.T) {
	t.Parallel()
	remote, builtin := router.LargestPayloads(natsserver.DefaultMaxPayload)
	const warning = "queues on the builtin broker accept only"
	lowered := func(limit int) string { return fmt.Sprintf("would be lowered to %d,", limit) }
	for name, c := range map[string]struct {
		limit        int
		more, flag   string
		want         string
		wantAccepted bool
	}{
		"builtin limit":       {limit: builtin, want: "is valid", wantAccepted: true},
		"above builtin limit": {limit: builtin + 1, want: lowered(builtin)},
		"alias of builtin":    {limit: builtin + 1, more: "adapter: {name: in_memory}", want: lowered(builtin)},
		"remote limit":        {limit: remote, more: "adapter: {name: rabbitmq}", want: warning, wantAccepted: true},
		"additional broker":   {limit: remote, more: "brokers: {b: {name: rabbitmq}}", want: warning, wantAccepted: true},
		"above remote limit":  {limit: remote + 1, more: "adapter: {name: rabbitmq}", want: lowered(remote)},
		"partial":             {limit: remote, flag: "--partial", want: warning, wantAccepted: true},
		"partial above limit": {limit: remote + 1, flag: "--partial", want: lowered(remote)},
	} {
		var output strings.Builder
		file := strings.NewReader(fmt.Sprintf("max_payload: %d\n%s\n", c.limit, c.more))
		code := Run(t.Context(), strings.Fields("config check - "+c.flag), "test", file, &output, &output)
		if got := output.String(); (code == 0) != c.wantAccepted || !strings.Contains(got, c.want) || strings.Contains(got, warning) != (c.want == warning) {
			t.Errorf("%s: got exit code %d and %q, want accepted = %v and %q", name, code, got, c.wantAccepted, c.want)
		}
	}
}

func TestConfigCheck_RefusesProcessSettingsThatStartupRefuses(t *testing.T) {
	t.Parallel()
	for file, want := range map[string]string{
		`stall_threshold: 1ms`:         "key stall_threshold: invalid stall threshold",
		`webhook_allow: [10.0.0.0/99]`: "10.0.0.0/99",
		`webhook_deny: ["a b"]`:        `"a b"`,
		`allowed_hosts: [a/b]`:         "invalid allowed host",
		`trace_url: junk`:              "invalid trace URL",
		`name: a b`:                    "line 1, key name: invalid node name",
		`cluster_listen: localhost`:    "key cluster_listen: invalid cluster listen address",
		`advertise: "0.0.0.0:4222"`:    "key advertise: invalid advertise address",
		`peers: ["a:6222"]`:            "fewer than three nodes",
		`{cluster_listen: "localhost:6222", adapter: {name: builtin, config: {store_method: in_memory}}}`: "not supported in a cluster",
		`{cluster_advertise: "a:6222", peers: ["a:6222", "b:6222"]}`:                                      "fewer than three nodes",
		`peers: ["a:6222", "b:6222"]`: "is valid", // flags can supply the node's own settings
	} {
		var output strings.Builder
		code := Run(t.Context(), strings.Fields("config check -"), "test", strings.NewReader(file), &output, &output)
		if (code == ExitOK) != (want == "is valid") || !strings.Contains(output.String(), want) {
			t.Errorf("%s: got exit code %d and %q, want %q", file, code, &output, want)
		}
	}
}
