//go:build integration

package stocknats_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nkeys"

	"github.com/waybill-mq/waybill/internal/security/certs/certstest"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestStockNATS_PrintedPermissionsConfineWorker(t *testing.T) {
	t.Parallel()
	const alice = "alice --role worker --execution a --topic a.> --queue a --namespace a"
	printed := (&harness.Mesh{}).For(t).Run(strings.Fields("user permissions " + alice)...)
	if printed.Code != 0 {
		t.Fatalf("user permissions: got %+v, want exit code 0", printed)
	}
	serviceKey, aliceKey := must(nkeys.CreateUser()), must(nkeys.CreateUser())
	url := startNATS(t, fmt.Sprintf("authorization { users: [\n{nkey: %s}\n{nkey: %s\n%s}\n] }", must(serviceKey.PublicKey()), must(aliceKey.PublicKey()), printed.Stdout))
	asService := []string{"--nkey", certstest.WriteFile(t, must(serviceKey.Seed()))}
	asAlice := []string{"--nkey", certstest.WriteFile(t, natsauth.FormatKey("alice", must(aliceKey.Seed())))}
	startServices(t, append([]string{"--nats", url}, asService...))
	cli := (&harness.Mesh{URL: url}).For(t)
	for _, c := range []struct {
		login           []string
		command, output string
		succeeds        bool
	}{
		{append([]string{"--dir", t.TempDir()}, asService...), "user add " + alice + " --external", "", true},
		{asAlice, "pub queue a parse hello", "", true},
		{asAlice, "work a/parse --count 1", "hello", true},
		{asService, "pub queue b parse secret", "", true},
		{asAlice, "pub queue b parse intruder", "FORBIDDEN", false},
		{asAlice, "work b/parse --count 1", "FORBIDDEN", false},
		{asAlice, "dlq ls", "FORBIDDEN", false},
		{asService, "work b/parse --count 1", "secret", true},
	} {
		got := cli.Run(append(strings.Fields(c.command), c.login...)...)
		if (got.Code == 0) != c.succeeds || !strings.Contains(got.Stdout+got.Stderr, c.output) {
			t.Errorf("%s: got %+v, want success %t and output %q", c.command, got, c.succeeds, c.output)
		}
	}
}
