package router_test

import (
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router"
)

// The setting run_jobs_in: worker requires the endpoint that describes registered functions. If
// nothing serves that endpoint, Start fails with an error that names it.
func TestStart_WorkerNamespaceModeRequiresFunctionInfo(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.configure(func(c *wire.StoredConfig) { c.Config.RunJobsIn = "worker" })
	start := func() error {
		s, err := router.New(router.Options{Mesh: mesh.ConnectOptions{URL: f.url}, Shards: 1, Logger: f.log})
		f.must(err)
		err = s.Start(f.timeoutContext())
		f.must(s.Stop(f.timeoutContext()))
		return err
	}
	if err := start(); protocol.CodeOf(err) != protocol.CodeUnsupported || !strings.Contains(err.Error(), clientwire.FunctionFunctionsInfo) {
		t.Errorf("without function info: got %v, want UNSUPPORTED", err)
	}
	f.serve(clientwire.FunctionSubject(protocol.DefaultNamespace, clientwire.FunctionFunctionsInfo), func([]byte) any { return wire.FunctionDetail{} })
	if err := start(); err != nil {
		t.Errorf("with function info: got %v, want nil", err)
	}
}
