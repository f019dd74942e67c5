//go:build integration

package skew_test

import (
	"strconv"
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

// One mesh of separate services passes through every mix of versions. The old build creates it, because a
// mesh starts at the newest format level of its creator.
func TestServices_WorkInEveryMix(t *testing.T) {
	t.Parallel()
	old, next := harness.Baseline(t), buildUnderTest(t)
	d := startDeployment(t, old, next, "")
	checkCLI(t, next, d.mesh.URL)
	for _, service := range harness.Services {
		d.deploy("only "+service+" is new", all(old).with(service, next))
	}
	d.deploy("all services are new", all(next))
	checkCLI(t, old, d.mesh.URL)
	oldAlone := harness.Services
	if testing.Short() {
		oldAlone = []string{"router"} // the steps above have already paired each old service with each new one
	}
	for _, service := range oldAlone {
		d.deploy("only "+service+" is old", all(next).with(service, old))
		run(t, next, d.mesh.URL, "message", "ls")
	}
	d.deploy("all services are rolled back", all(old))
	d.workload.Finish()
}

// Each replacement begins while executions have running handlers, ready messages and retries.
func TestServices_UpgradeAndRollBackUnderPipelines(t *testing.T) {
	t.Parallel()
	old, next := harness.Baseline(t), buildUnderTest(t)
	next.ServiceBinary(t, "router") // compile before the load starts
	m := old.StartSeparate(t, t.TempDir(), nil)
	serving := m.Instances()
	var steps []func()
	for _, build := range []*harness.Build{next, old} {
		for i := range serving {
			steps = append(steps, func() {
				replaced := serving[i]
				m.Build = build
				serving[i] = m.Add(replaced.Service, replaced.Service+"-"+strconv.Itoa(len(m.Instances())))
				m.AwaitReady()
				replaced.End()
				m.RequireVersions()
			})
		}
	}
	harness.RunPipeline(t, m.Mesh, steps...)
	m.Balanced()
}

// mix assigns a build to each service.
type mix map[string]*harness.Build

func all(b *harness.Build) mix {
	m := make(mix)
	for _, service := range harness.Services {
		m[service] = b
	}
	return m
}

func (m mix) with(service string, b *harness.Build) mix {
	m[service] = b
	return m
}

// deployment is a mesh with one instance of each service, under load from the SDKs of two builds.
type deployment struct {
	t        *testing.T
	mesh     *harness.Separate
	workload *harness.Workload
	gateway  *gatewayProbe
	serving  map[string]*harness.Instance // by service
}

// startDeployment starts a deployment in which the build old creates the mesh and runs all services. It
// applies config, unless that is empty, before the load starts.
func startDeployment(t *testing.T, old, next *harness.Build, config string) *deployment {
	t.Helper()
	next.Binary(t) // compile before the load starts
	next.ServiceBinary(t, "router")
	d := &deployment{t: t, mesh: old.StartSeparate(t, t.TempDir(), nil), serving: make(map[string]*harness.Instance)}
	for _, i := range d.mesh.Instances() {
		d.serving[i.Service] = i
	}
	if config != "" {
		d.mesh.Apply(config)
	}
	d.workload = harness.StartMixedWorkload(t, d.mesh.Mesh, rate, old, next)
	d.gateway = newGatewayProbe(t, old, d.mesh.URL)
	d.check()
	return d
}

// deploy replaces the instances whose build differs from want. It first runs each replacement next to
// its predecessor, so that two versions of one service share its shards.
func (d *deployment) deploy(step string, want mix) {
	d.t.Helper()
	d.t.Log(step)
	var replaced []*harness.Instance
	for _, service := range harness.Services {
		if i := d.serving[service]; i.Build != want[service] {
			replaced = append(replaced, i)
			d.mesh.Build = want[service]
			d.serving[service] = d.mesh.Add(service, service+"-"+strconv.Itoa(len(d.mesh.Instances())))
		}
	}
	d.check()
	for _, i := range replaced {
		i.End()
	}
	d.check()
}

// check waits until the running instances have handled every kind of traffic.
func (d *deployment) check() {
	d.t.Helper()
	d.mesh.AwaitReady()
	for _, i := range d.serving {
		if i.Ended() {
			d.t.Fatalf("%s (version %s) has exited:\n%s", i.Name, i.Build.Version, i.Output())
		}
	}
	d.mesh.RequireVersions()
	d.workload.Exercise()
	d.mesh.FindGateways()
	d.gateway.check(d.mesh.HTTP)
}
