//go:build integration

package deploy

import (
	"cmp"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// fakeAPIServer returns the path of a kubeconfig for a Kubernetes API server that has only the given StatefulSet.
func fakeAPIServer(t *testing.T, statefulSet string) string {
	t.Helper()
	resources := func(groupVersion string, kinds ...string) string {
		for i, kind := range kinds {
			kinds[i] = fmt.Sprintf(`{"name": "%ss", "kind": %q, "namespaced": true, "verbs": ["get"]}`, strings.ToLower(kind), kind)
		}
		return fmt.Sprintf(`{"kind": "APIResourceList", "groupVersion": %q, "resources": [%s]}`, groupVersion, strings.Join(kinds, ","))
	}
	responses := map[string]string{
		"/version": `{"major": "1", "minor": "35", "gitVersion": "v1.35.0"}`,
		"/api":     `{"kind": "APIVersions", "versions": ["v1"]}`,
		"/apis": `{"kind": "APIGroupList", "groups": [{"name": "apps", "versions": [{"groupVersion": "apps/v1", "version": "v1"}]},
			{"name": "policy", "versions": [{"groupVersion": "policy/v1", "version": "v1"}]}]}`,
		"/api/v1":         resources("v1", "Service"),
		"/apis/apps/v1":   resources("apps/v1", "StatefulSet", "Deployment"),
		"/apis/policy/v1": resources("policy/v1", "PodDisruptionBudget"),

		"/apis/apps/v1/namespaces/mq/statefulsets/waybill": statefulSet,
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if responses[r.URL.Path] == "" {
			w.WriteHeader(http.StatusNotFound)
		}
		io.WriteString(w, responses[r.URL.Path])
	}))
	t.Cleanup(server.Close)
	path := filepath.Join(t.TempDir(), "kubeconfig")
	must(t, os.WriteFile(path, fmt.Appendf(nil, `{apiVersion: v1, kind: Config, current-context: fake,
  clusters: [{name: fake, cluster: {server: %q}}], contexts: [{name: fake, context: {cluster: fake}}]}`, server.URL), 0o600))
	return path
}

func TestHelm_RefusesToRestartNodesWhileOneIsUnready(t *testing.T) {
	const refusal = "only 2 of 3 nodes are ready"
	installed := field(renderChart(t, "", "mode=separate", "--namespace", "mq"), "StatefulSet/waybill.metadata.annotations.waybill/pod-template")
	for name, c := range map[string]struct {
		set, strategy, status string
		lacksChecksum         bool
		want                  string
	}{
		"all ready":             {set: "image.tag=v2", status: `"readyReplicas": 3`},
		"one unready":           {set: "image.tag=v2", status: `"readyReplicas": 2`, want: refusal},
		"more nodes":            {set: "nodes.replicas=5", status: `"readyReplicas": 2`, want: refusal},
		"previous chart":        {set: "image.tag=v1", status: `"readyReplicas": 2`, lacksChecksum: true, want: refusal},
		"only a service":        {set: "services.router.tag=v2", status: `"readyReplicas": 2`},
		"none ready":            {set: "image.tag=v2"},
		"updates are manual":    {set: "image.tag=v2", status: `"readyReplicas": 2`, strategy: "OnDelete"},
		"forced":                {set: "image.tag=v2,nodes.forceRevision=1", status: `"readyReplicas": 2`},
		"other revision forced": {set: "image.tag=v2,nodes.forceRevision=7", status: `"readyReplicas": 2`, want: "--set nodes.forceRevision=1"},
	} {
		annotations := fmt.Sprintf(`"waybill/pod-template": %q, `, installed)
		if c.lacksChecksum {
			annotations = ""
		}
		config := fakeAPIServer(t, fmt.Sprintf(`{"apiVersion": "apps/v1", "kind": "StatefulSet",
			"metadata": {"name": "waybill", "namespace": "mq", "annotations": {%s"other": ""}},
			"spec": {"replicas": 3, "updateStrategy": {"type": %q}}, "status": {%s}}`, annotations, cmp.Or(c.strategy, "RollingUpdate"), c.status))
		cmd := helm(t, "", "mode=separate,"+c.set, "template", "waybill", "--is-upgrade", "--dry-run=server", "--disable-openapi-validation", "--namespace", "mq", "--kubeconfig", config)
		cmd.Env = []string{"HOME=" + t.TempDir()}
		if got, err := cmd.CombinedOutput(); (err != nil) != (c.want != "") || !strings.Contains(string(got), c.want) {
			t.Errorf("%s: got %v, %.400s; want the error %q", name, err, got, c.want)
		}
	}
}
