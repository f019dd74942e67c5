//go:build integration

package kubernetes

import (
	"bufio"
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/test/harness/repo"
)

const (
	// stepTimeout limits each command and each wait.
	stepTimeout  = 10 * time.Minute
	pollInterval = 500 * time.Millisecond
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// await polls until check returns nil.
func await(t *testing.T, check func() error) {
	t.Helper()
	deadline := time.After(stepTimeout)
	for err := check(); err != nil; err = check() {
		select {
		case <-time.After(pollInterval):
		case <-deadline:
			t.Fatalf("timed out after %v: %v", stepTimeout, err)
		}
	}
}

// namespace runs shell commands against a new Kubernetes namespace. Their kubeconfig contains only the context
// KUBE_CONTEXT. They can use the variables NAMESPACE, ROOT (the repository) and CHART.
type namespace struct {
	name string
	dir  string // the working directory, with the credentials
	env  []string
}

// newNamespace creates a namespace with the guide's Secrets and the pod load, and deletes it after the test.
func newNamespace(t *testing.T) *namespace {
	t.Helper()
	for _, name := range []string{"KUBE_CONTEXT", "KUBE_REGISTRY", "KUBE_OLD_TAG", "KUBE_TAG", "KUBE_DISCONNECT", "KUBE_RECONNECT"} {
		if os.Getenv(name) == "" {
			t.Fatalf("%s is not set; see make test-kubernetes in docs/development/testing.md", name)
		}
	}
	repository := repo.Root()
	n := &namespace{name: "waybill-test-" + strings.ToLower(rand.Text()[:8]), dir: t.TempDir()}
	n.run(t, `umask 077; kubectl config view --minify --flatten --context "$KUBE_CONTEXT" >kubeconfig`)
	n.env = []string{
		"KUBECONFIG=" + filepath.Join(n.dir, "kubeconfig"), "HELM_KUBECONTEXT=", "HELM_KUBEAPISERVER=", "HELM_NAMESPACE=" + n.name,
		"NAMESPACE=" + n.name, "ROOT=" + repository, "CHART=" + filepath.Join(repository, "deploy", "helm", "waybill"),
	}
	n.run(t, `kubectl config set-context --current --namespace $NAMESPACE`)
	t.Cleanup(func() { n.run(t, `kubectl delete namespace $NAMESPACE --ignore-not-found`) })
	n.runGuide(t, "Create the Secrets", "")
	n.createLoadPod(t)
	n.run(t, `kubectl label namespace $NAMESPACE pod-security.kubernetes.io/enforce=restricted`)
	return n
}

func (n *namespace) command(ctx context.Context, script string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "sh", "-ec", script)
	cmd.Dir, cmd.Env, cmd.WaitDelay = n.dir, append(os.Environ(), n.env...), time.Second
	return cmd
}

// try returns a script's standard output. The error includes all output.
func (n *namespace) try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), stepTimeout) // a test's context ends before its cleanup
	defer cancel()
	var stderr strings.Builder
	cmd := n.command(ctx, script)
	cmd.Stderr = &stderr
	stdout, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s%s", script, err, stdout, &stderr)
	}
	return strings.TrimSpace(string(stdout)), err
}

// run is like try, but the script must succeed.
func (n *namespace) run(t *testing.T, script string) string {
	t.Helper()
	stdout, err := n.try(script)
	must(t, err)
	return stdout
}

// runGuide runs the first code block under a heading of the guide, after the commands in setup.
func (n *namespace) runGuide(t *testing.T, heading, setup string) {
	t.Helper()
	guide, err := os.ReadFile(repo.Path("docs/how-to/deploy-on-kubernetes.md"))
	must(t, err)
	block := regexp.MustCompile("(?s)## " + heading + "\n.*?```sh\n(.*?)```").FindStringSubmatch(string(guide))
	if block == nil {
		t.Fatalf("the guide has no commands under %q", heading)
	}
	script := regexp.MustCompile(`\bmq\b`).ReplaceAllString(block[1], n.name)
	n.run(t, setup+"\n"+strings.ReplaceAll(script, "deploy/helm/waybill", `"$CHART"`))
}

// createLoadPod copies the load program into a pod, from which it reaches the Services as an application does.
func (n *namespace) createLoadPod(t *testing.T) {
	t.Helper()
	// Without a CPU request, the pod would stall for seconds while other pods start.
	const overrides = `{"spec": {"terminationGracePeriodSeconds": 1, "containers": [{"name": "load", "resources": {"requests": {"cpu": "300m"}}}]}}`
	n.run(t, `
		kubectl wait --for=create serviceaccount/default
		kubectl run load --image "$KUBE_REGISTRY/waybill:$KUBE_TAG" --override-type strategic --overrides '`+overrides+`' --command -- sleep 7200
		kubectl wait --for=condition=Ready pod/load --timeout 5m`)
	architecture := n.run(t, `kubectl get node -o jsonpath={.status.nodeInfo.architecture} `+n.nodeOf(t, "load"))
	n.run(t, `CGO_ENABLED=0 GOOS=linux GOARCH=`+architecture+` go build -C "$ROOT" -o "$PWD/load" ./test/deploy/kubernetes/load
		tar -cf - load -C mesh ca.pem admin.nk | kubectl exec -i load -- tar -xf - -C /tmp`)
}

// nodeOf returns the Kubernetes node of a pod.
func (n *namespace) nodeOf(t *testing.T, pod string) string {
	t.Helper()
	return n.run(t, `kubectl get pod -o jsonpath={.spec.nodeName} `+pod)
}

// startLoad starts the load program. The returned function stops it, and fails the test unless it succeeded.
func (n *namespace) startLoad(t *testing.T, flags string) (verify func()) {
	t.Helper()
	n.run(t, `kubectl exec load -- sh -c "cd /tmp && test -f load.token ||
		waybill --nats tls://waybill.$NAMESPACE.svc:4222 --tlsca ca.pem --nkey admin.nk user add load --role worker"`)
	cmd := n.command(t.Context(), `exec kubectl exec -i load -- sh -c "cd /tmp &&
		./load -nats tls://waybill.$NAMESPACE.svc:4222 -http https://waybill-http.$NAMESPACE.svc:8000 `+flags+`"`)
	cmd.Stderr = t.Output()
	stdin, err := cmd.StdinPipe()
	must(t, err)
	stdout, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	t.Cleanup(func() { cmd.Wait() })
	if !bufio.NewScanner(stdout).Scan() {
		t.Fatalf("the load program did not start: %v", cmd.Wait())
	}
	return func() {
		t.Helper()
		stdin.Close()
		if err := cmd.Wait(); err != nil {
			t.Errorf("load program: got %v, want success", err)
		}
	}
}

// step runs a subtest. If it fails, step logs the state of the pods.
func (n *namespace) step(t *testing.T, name string, test func(*testing.T, *namespace)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		defer n.logPodsOnFailure(t)
		test(t, n)
	})
}

func (n *namespace) logPodsOnFailure(t *testing.T) {
	if t.Failed() {
		state, _ := n.try(`kubectl get pods -o wide; kubectl events --types Warning | tail -n 20
			kubectl logs -l app.kubernetes.io/name=waybill --prefix --tail 40 --ignore-errors`)
		t.Log(state)
	}
}
