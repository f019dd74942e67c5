package up_test

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/cmd/waybill/setup"
	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/security/certs"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestStart_RefusesInMemoryCluster(t *testing.T) {
	seed, err := config.ParseDocument([]byte(`{"adapter": {"name": "builtin", "config": {"store_method": "in_memory"}}}`))
	must(t, err)
	_, err = up.Start(t.Context(), up.Options{Data: t.TempDir(), Seed: seed, ClusterListen: "127.0.0.1:6222"})
	if protocol.CodeOf(err) != protocol.CodeInvalidArgs || !strings.Contains(err.Error(), "in_memory") {
		t.Errorf("got %v, want INVALID_ARGS about in_memory", err)
	}
}

func TestRenewCertificate_RenewsNodeCertificate(t *testing.T) {
	dir, o := initialized(t)
	before, err := os.ReadFile(o.ClusterCertFile)
	must(t, err)
	_, err = setup.RenewCertificate(dir, []string{"h4"})
	must(t, err)
	_, err = certs.LoadNode(o.ClusterCertFile, o.ClusterKeyFile, o.ClusterCAFile, nil)
	must(t, err)
	if after, _ := os.ReadFile(o.ClusterCertFile); bytes.Equal(before, after) {
		t.Error("got the previous node certificate, want a new one")
	}
}
