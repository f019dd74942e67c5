package main

import (
	"slices"
	"strings"
	"testing"
)

const root = "../.."

func TestPlan_RejectsBadArguments(t *testing.T) {
	for _, c := range []struct{ version, service, want string }{
		{"", "", "VERSION is required"},
		{"v0.1.0", "", `invalid VERSION "v0.1.0"`},
		{"0.1", "", `invalid VERSION "0.1"`},
		{"0.01.0", "", `invalid VERSION "0.01.0"`},
		{"0.1.0+build", "", `invalid VERSION "0.1.0+build"`},
		{"0.0.0-20260101000000-0123456789ab", "", "invalid VERSION"},
		{"2.0.0", "", "end in /v2"},
		{"0.1.0", "../pkg", `unknown SERVICE "../pkg": use one of dlq, gateway, registry, retry, router`},
	} {
		if _, err := newPlan(root, c.version, c.service); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("version %q, service %q: got %v, want an error containing %q", c.version, c.service, err, c.want)
		}
	}
}

func TestPlan_TagsModules(t *testing.T) {
	for service, want := range map[string][]string{
		"router": {"pkg/v0.1.1-router", "internal/v0.1.1-router", "services/router/v0.1.1"},
		"": {
			"pkg/v0.1.1", "internal/v0.1.1", "services/dlq/v0.1.1", "services/gateway/v0.1.1", "services/registry/v0.1.1",
			"services/retry/v0.1.1", "services/router/v0.1.1", "cmd/waybill/v0.1.1", "pkg/s3blob/v0.1.1",
		},
	} {
		p, err := newPlan(root, "0.1.1", service)
		if got := p.tags(); err != nil || !slices.Equal(got, want) {
			t.Errorf("service %q: got %q, %v, want %q", service, got, err, want)
		}
	}
}
