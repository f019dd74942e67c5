//go:build integration

package deploy

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const (
	natsURL = "tls://waybill.mq.svc:4222"
	// oneInstanceEach selects separate services with as few processes as possible.
	oneInstanceEach = "mode=separate,services.registry.replicas=1,services.router.replicas=1,services.retry.replicas=1," +
		"services.dlq.replicas=1,services.gateway.replicas=1"
	externalNATS = "externalNATS.url=" + natsURL + ",externalNATS.secret=login,externalNATS.files.NATS_NKEY=service.nk,externalNATS.files.NATS_CA=ca.pem"
)

func TestHelm_EveryModeLintsAndRestrictsItsPods(t *testing.T) {
	for _, values := range []string{
		"mode=combined", "mode=separate", "mode=separate," + externalNATS, "mode=separate,externalNATS.url=nats://nats:4222", "nodes.replicas=1",
		"mode=separate,services.router.replicas=0", // as during a restore
		"nodes.replicas=5,nodes.antiAffinity=preferred,nodes.storageClass=ssd,nodes.args={--sync=2m},image.pullSecrets={pull},env[0].name=A,env[0].value=b",
	} {
		output(t, helm(t, values, "lint", "--strict"))
		objects := renderChart(t, values)
		for _, o := range objects {
			if o.Spec.Replicas > 0 {
				checkWorkload(t, o, objects)
			}
		}
	}
}

func checkWorkload(t *testing.T, workload *object, all []*object) {
	t.Helper()
	name, spec := workload.Metadata.Name, &workload.Spec.Template.Spec
	if spec.Security["runAsNonRoot"] != true || spec.Containers[0].Security["readOnlyRootFilesystem"] != true || spec.Containers[0].Readiness == nil {
		t.Errorf("%s: got %+v, want a non-root pod with a read-only root and a readiness probe", name, spec)
	}
	if workload.Kind == "StatefulSet" && workload.Spec.PodManagement != "Parallel" {
		t.Errorf("%s: got podManagementPolicy %q, want Parallel, because a single node has no quorum", name, workload.Spec.PodManagement)
	}
	if !slices.ContainsFunc(all, func(o *object) bool {
		labels, _ := o.Spec.Selector["matchLabels"].(map[string]any)
		return o.Kind == "PodDisruptionBudget" && selects(labels, workload)
	}) {
		t.Errorf("%s has no disruption budget", name)
	}
}

func TestHelm_EachServiceHasItsOwnImageTag(t *testing.T) {
	var got []string
	for _, o := range renderChart(t, "mode=separate,services.router.tag=v2,nodes.tag=v3") {
		if o.Spec.Replicas > 0 {
			got = append(got, strings.TrimPrefix(o.Spec.Template.Spec.Containers[0].Image, "registry.example/"))
		}
	}
	slices.Sort(got)
	want := []string{"waybill-dlq:v1", "waybill-gateway:v1", "waybill-registry:v1", "waybill-retry:v1", "waybill-router:v2", "waybill:v3"}
	if !slices.Equal(got, want) {
		t.Errorf("got images %v, want %v", got, want)
	}
}

func TestHelm_RefusesInvalidValues(t *testing.T) {
	for values, want := range map[string]string{
		"image.registry=":                         "image.registry is required",
		"image.tag=":                              "image.tag is required",
		"nodes.replicas=2":                        "replicas",
		"env[0].name=A,env[0].value=true":         "want string",
		"nodes.replica=3":                         "replica",
		"services.router.tag=v2":                  "services.router requires mode=separate",
		"externalNATS.url=nats://nats:4222":       "externalNATS.url requires mode=separate",
		"mode=separate,externalNATS.secret=login": "require each other",
	} {
		if got, err := helm(t, values, "template", releaseName).CombinedOutput(); err == nil || !strings.Contains(string(got), want) {
			t.Errorf("%s: got %v, %.300s; want an error with %q", values, err, got, want)
		}
	}
}

func TestHelm_CombinedModeServes(t *testing.T) {
	r := newRelease(t, "mode=combined")
	r.createSecrets()
	r.up()
	r.exercise(natsURL, 3)
	r.pods[2].stop()
}

func TestHelm_SeparateModeServes(t *testing.T) {
	r := newRelease(t, oneInstanceEach+",services.router.replicas=2")
	r.createSecrets()
	r.up()
	r.exercise(natsURL, 2)
}

func TestHelm_ServicesUseExternalNATS(t *testing.T) {
	t.Parallel()
	r := newRelease(t, oneInstanceEach+","+externalNATS)
	nats := r.add("", "waybill.mq.svc")
	r.createSecrets()
	mesh := filepath.Join(r.dir, "mesh")
	must(t, os.CopyFS(filepath.Join(r.dir, "secrets", "login"), os.DirFS(mesh)))
	nats.argv = []string{"waybill", "nats", "--config", filepath.Join(mesh, "waybill.yaml"), "--listen", "0.0.0.0:4222"}
	nats.start()
	r.up()
	r.exercise(natsURL, 1)
}
