//go:build integration

package deploy

import (
	"errors"
	"io"
	"os/exec"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/waybill-mq/waybill/test/harness"
)

const (
	externalNATS  = "mode=separate,externalNATS.url=nats://nats:4222"
	externalLogin = ",externalNATS.secret=login,externalNATS.files.NATS_NKEY=service.nk"
)

// helm returns a helm command for the chart. Its values are those of the YAML text file, image values and set.
func helm(t *testing.T, file, set string, args ...string) *exec.Cmd {
	t.Helper()
	args = append(args, root+"/deploy/helm/waybill", "--values", "-", "--set", "image.registry=registry.example,image.tag=v1", "--set", set)
	cmd := exec.Command(harness.CondaProgram(t, "helm", "kubernetes-helm=4.2.0"), args...)
	cmd.Stdin = strings.NewReader(file)
	return cmd
}

// renderChart returns the chart's objects by KIND/NAME.
func renderChart(t *testing.T, file, set string, flags ...string) map[string]any {
	t.Helper()
	objects := map[string]any{}
	documents := yaml.NewDecoder(strings.NewReader(output(t, helm(t, file, set, append([]string{"template", "waybill"}, flags...)...))))
	for {
		var object any
		err := documents.Decode(&object)
		if errors.Is(err, io.EOF) {
			return objects
		}
		must(t, err)
		objects[field(object, "kind").(string)+"/"+field(object, "metadata.name").(string)] = object
	}
}

// field returns the value at a path of keys and indexes, such as "spec.ports.0", or nil.
func field(value any, path string) any {
	for key := range strings.SplitSeq(path, ".") {
		list, _ := value.([]any)
		object, _ := value.(map[string]any)
		value = object[key]
		if i, err := strconv.Atoi(key); err == nil && i < len(list) {
			value = list[i]
		}
	}
	return value
}

// checkFields compares the fields of an object with YAML values, by path.
func checkFields(t *testing.T, object any, fields map[string]string) {
	t.Helper()
	for path, text := range fields {
		var want any
		must(t, yaml.Unmarshal([]byte(text), &want))
		if got := field(object, path); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %v, want %v", path, got, want)
		}
	}
}

func TestHelm_EveryModeLintsAndRestrictsItsPods(t *testing.T) {
	for _, values := range []string{
		"mode=combined", "mode=separate", externalNATS, externalNATS + externalLogin, "nodes.replicas=1",
		"mode=separate,services.router.replicas=0", // as during a restore
		"nodes.replicas=5,nodes.antiAffinity=preferred,nodes.storageClass=ssd,nodes.args={--sync=2m},image.pullSecrets={pull},env[0].name=A,env[0].value=b",
	} {
		output(t, helm(t, "", values, "lint", "--strict"))
		objects := renderChart(t, "", values)
		for name, object := range objects {
			if pod := field(object, "spec.template"); pod != nil {
				t.Run(name, func(t *testing.T) { checkPod(t, pod, objects) })
			}
		}
	}
}

func checkPod(t *testing.T, pod any, objects map[string]any) {
	t.Helper()
	checkFields(t, field(pod, "spec"), map[string]string{
		"securityContext.runAsNonRoot":                        "true",
		"containers.0.securityContext.readOnlyRootFilesystem": "true",
		"containers.0.readinessProbe.httpGet.path":            "/readyz",
		"containers.0.livenessProbe.httpGet.path":             "/healthz",
	})
	if got := field(pod, "spec.containers.0.resources"); field(got, "requests.cpu") == nil || field(got, "limits.memory") == nil {
		t.Errorf("got the resources %v, want a CPU request and a memory limit", got)
	}
	labels := field(pod, "metadata.labels").(map[string]any)
	budget := objects["PodDisruptionBudget/waybill-"+labels["app.kubernetes.io/component"].(string)]
	if got := field(budget, "spec.selector.matchLabels"); !reflect.DeepEqual(got, labels) {
		t.Errorf("got a disruption budget for %v, want one for %v", got, labels)
	}
}

func TestHelm_EachServiceHasItsOwnImageTag(t *testing.T) {
	var got []string
	for _, object := range renderChart(t, "nodes: {tag: 20270102}", "mode=separate,image.tag=7,services.router.tag=v2") {
		if image, ok := field(object, "spec.template.spec.containers.0.image").(string); ok {
			got = append(got, strings.TrimPrefix(image, "registry.example/"))
		}
	}
	slices.Sort(got)
	want := []string{"waybill-dlq:7", "waybill-gateway:7", "waybill-registry:7", "waybill-retry:7", "waybill-router:v2", "waybill:20270102"}
	if !slices.Equal(got, want) {
		t.Errorf("got images %v, want %v", got, want)
	}
}

func TestHelm_MergesOverrides(t *testing.T) {
	objects := renderChart(t, `
nodes:
  podTemplate:
    spec: {nodeSelector: {pool: storage}, topologySpreadConstraints: [], securityContext: {fsGroup: null}}
services:
  dlq: {replicas: 0}
  router:
    podTemplate:
      spec:
        securityContext: {runAsUser: 1000680000, runAsNonRoot: false, fsGroup: null}
        volumes: [{name: broker, secret: {secretName: ca}}]
        containers:
          - {name: proxy, image: proxy}
          - {name: router, volumeMounts: [{name: broker, mountPath: /broker}]}
serviceOverrides:
  http:
    spec: {type: NodePort, ports: [{name: https, nodePort: 30800}]}
`, "mode=separate")
	checkFields(t, field(objects, "StatefulSet/waybill.spec.template.spec"), map[string]string{
		"nodeSelector.pool": "storage", "topologySpreadConstraints": "[]", "securityContext.fsGroup": "null",
	})
	checkFields(t, field(objects, "Deployment/waybill-router.spec.template.spec"), map[string]string{
		"securityContext":             "{runAsUser: 1000680000, runAsGroup: 10001, runAsNonRoot: false, fsGroupChangePolicy: OnRootMismatch, seccompProfile: {type: RuntimeDefault}}",
		"volumes.0.name":              "login",
		"volumes.1.name":              "broker",
		"containers.0.image":          "registry.example/waybill-router:v1",
		"containers.0.volumeMounts.1": "{name: broker, mountPath: /broker}",
		"containers.1":                "{name: proxy, image: proxy}",
	})
	checkFields(t, objects, map[string]string{
		"Deployment/waybill-dlq.spec.replicas": "0",
		"Service/waybill.spec.type":            "null",
		"Service/waybill-http.spec.type":       "NodePort",
		"Service/waybill-http.spec.ports":      "[{name: https, port: 8000, targetPort: https, nodePort: 30800}]",
	})
}

func TestHelm_ServiceMonitorScrapesGatewaysWithItsOwnToken(t *testing.T) {
	const name = "ServiceMonitor/waybill"
	if got := renderChart(t, "", "mode=combined")[name]; got != nil {
		t.Errorf("by default: got %v, want no ServiceMonitor", got)
	}
	for _, mode := range []string{"combined", "separate"} {
		objects := renderChart(t, "serviceMonitor: {secret: scraper, labels: {release: monitoring}}", "mode="+mode)
		checkFields(t, objects[name], map[string]string{
			"metadata.labels.release":                    "monitoring",
			"spec.endpoints.0.port":                      field(objects, "Service/waybill-http.spec.ports.0.name").(string),
			"spec.endpoints.0.honorLabels":               "true",
			"spec.endpoints.0.authorization.credentials": "{name: scraper, key: token}",
			"spec.endpoints.0.tlsConfig.ca.secret":       "{name: scraper, key: ca.crt}",
		})
		if got, want := field(objects[name], "spec.selector.matchLabels"), field(objects, "Service/waybill-http.metadata.labels"); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got the selector %v, want %v", mode, got, want)
		}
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
		"services.router.replicas=2":              "services.router requires mode=separate",
		"nodes.replicas=1,secrets.nodeTLS=other":  "secrets.nodeTLS requires",
		"nodes.podTemplate.nodeSelector.pool=a":   "nodeSelector",
		"serviceMonitor.labels.release=a":         "requires serviceMonitor.secret",
		"users.parser=secret":                     "users",

		"nodes.podTemplate.spec.containers[0].image=a":             "needs a name",
		externalNATS + ",nodes.replicas=5":                         "nodes.replicas has no effect",
		externalNATS + ",secrets.users=other":                      "secrets.users has no effect",
		externalNATS + ",serviceOverrides.nats.spec.type=NodePort": "serviceOverrides.nats has no effect",
	} {
		if got, err := helm(t, "", values, "template", "waybill").CombinedOutput(); err == nil || !strings.Contains(string(got), want) {
			t.Errorf("%s: got %v, %.300s; want an error with %q", values, err, got, want)
		}
	}
}
