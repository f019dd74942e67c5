//go:build integration

package kubernetes

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
)

var (
	services = []string{"registry", "router", "retry", "dlq", "gateway"}
	nodePods = []string{"waybill-0", "waybill-1", "waybill-2"}
)

func TestChart_SurvivesDisruptions(t *testing.T) {
	// The label restricts a drain to this test's pods.
	const label = ".podTemplate.metadata.labels.test=$NAMESPACE"
	for _, mode := range []struct{ name, values string }{{"combined", ""}, {"separate", forEachService(label)}} {
		t.Run(mode.name, func(t *testing.T) {
			n := newNamespace(t)
			install(t, n, "waybill", "mode="+mode.name+",nodes"+label+mode.values)
			awaitHealthy(t, n)
			n.step(t, "Upgrade", testUpgrade)
			n.step(t, "UpgradeWithUnreadyPod", testUpgradeWithUnreadyPod)
			n.step(t, "Drain", testDrain)
			n.step(t, "ReplacedVolume", testReplacedVolume)
			n.step(t, "LostNode", testLostNode)
		})
	}
}

// One release provides only NATS, and a second one runs the services on it.
func TestChart_UsesExternalNATS(t *testing.T) {
	n := newNamespace(t)
	install(t, n, "waybill", "mode=separate,nodes.replicas=1"+forEachService(".replicas=0")+
		`,serviceOverrides.http.spec.selector.app\.kubernetes\.io/instance=services`)
	n.run(t, `kubectl create secret generic login --from-file=mesh/service.nk --from-file=mesh/ca.pem`)
	install(t, n, "services", "mode=separate,externalNATS.url=tls://waybill.$NAMESPACE.svc:4222,externalNATS.secret=login,"+
		"externalNATS.files.NATS_NKEY=service.nk,externalNATS.files.NATS_CA=ca.pem"+forEachService(".replicas=1"))
	awaitHealthy(t, n)
	n.startLoad(t, "")()
}

func TestGuide_AddsUserForExample(t *testing.T) {
	n := newNamespace(t)
	install(t, n, "waybill", "nodes.replicas=1")
	n.runGuide(t, "Connect an application", `kubectl exec waybill-0 -- waybill mesh ready --wait 5m
		kubectl port-forward service/waybill :4222 >forward.log 2>&1 &
		trap "kill $!" EXIT
		until grep -q 127.0.0.1: forward.log; do kill -0 $!; sleep 1; done
		export NATS_URL=tls://$(grep -o '127.0.0.1:[0-9]*' forward.log) NATS_CA=mesh/ca.pem NATS_NKEY=mesh/admin.nk`)
	n.run(t, `tar -cf - -C wordcount wordcount.nk | kubectl exec -i load -- tar -xf - -C /tmp
		kubectl exec load -- waybill --nats tls://waybill.$NAMESPACE.svc:4222 --tlsca /tmp/ca.pem --nkey /tmp/wordcount.nk pub queue run-1/wordcount.count hello`)
	n.run(t, `kubectl apply --dry-run=server --warnings-as-errors -f "$ROOT/examples/autoscale/workers.yaml"`)
}

// forEachService returns ",services.NAME" and the setting for every service.
func forEachService(setting string) string {
	return ",services." + strings.Join(services, setting+",services.") + setting
}

func install(t *testing.T, n *namespace, release, values string) {
	t.Helper()
	defer n.logPodsOnFailure(t)
	n.run(t, `helm install `+release+` "$CHART" --wait --set "image.registry=$KUBE_REGISTRY,image.tag=$KUBE_OLD_TAG,`+values+`"`)
}

// awaitHealthy waits until all pods are ready and all replicas are current.
func awaitHealthy(t *testing.T, n *namespace) {
	t.Helper()
	await(t, func() error {
		_, err := n.try(`kubectl rollout status statefulset,deployment; kubectl exec waybill-0 -- waybill cluster status`)
		return err
	})
}

// clusterStatus returns the status that one node reports, even if the cluster is not healthy.
func clusterStatus(t *testing.T, n *namespace, pod string) (status wire.ClusterStatus) {
	t.Helper()
	text, err := n.try(`kubectl exec ` + pod + ` -- waybill cluster status --json`)
	if json.Unmarshal([]byte(text), &status) != nil || len(status.Stores) == 0 {
		t.Fatalf("got %q, %v; want a cluster status", text, err)
	}
	return status
}

func testUpgrade(t *testing.T, n *namespace) {
	verify := n.startLoad(t, "")
	n.run(t, `helm upgrade waybill "$CHART" --reset-then-reuse-values --set "image.tag=$KUBE_TAG" --wait --timeout 9m`)
	awaitHealthy(t, n)
	verify()
	for image := range strings.FieldsSeq(n.run(t, `kubectl get pods -o 'jsonpath={.items[*].spec.containers[*].image}'`)) {
		if want := os.Getenv("KUBE_TAG"); !strings.HasSuffix(image, ":"+want) {
			t.Errorf("got a pod with the image %s, want the tag %s", image, want)
		}
	}
}

func testUpgradeWithUnreadyPod(t *testing.T, n *namespace) {
	verify := n.startLoad(t, "")
	// The container restarts with an image that does not exist, and the StatefulSet controller does not revert that.
	n.run(t, `kubectl set image pod/waybill-0 waybill="$KUBE_REGISTRY/waybill:missing"
		kubectl wait --timeout 5m --for=jsonpath={.status.readyReplicas}=2 statefulset/waybill`)
	_, err := n.try(`helm upgrade waybill "$CHART" --reset-then-reuse-values --set nodes.resources.limits.memory=2Gi`)
	if want := "only 2 of 3 nodes are ready"; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want a refusal with %q", err, want)
	}
	n.runGuide(t, "Repair an unready pod", "")
	awaitHealthy(t, n)
	verify()
	limits := n.run(t, `kubectl get pods `+strings.Join(nodePods, " ")+` -o 'jsonpath={.items[*].spec.containers[0].resources.limits.memory}'`)
	if want := "2Gi 2Gi 2Gi"; limits != want {
		t.Errorf("got the memory limits %q, want %q", limits, want)
	}
}

// Only the disruption budgets delay each drain until the previous node has recovered.
func testDrain(t *testing.T, n *namespace) {
	verify := n.startLoad(t, "")
	for _, pod := range nodePods {
		node := n.nodeOf(t, pod)
		_, err := n.try(`kubectl drain --pod-selector test=$NAMESPACE --timeout 9m ` + node)
		n.run(t, `kubectl uncordon `+node)
		must(t, err)
	}
	awaitHealthy(t, n)
	verify()
}

func testReplacedVolume(t *testing.T, n *namespace) {
	const replaced, evicted, observer = "waybill-2", "waybill-1", "waybill-0"
	verify := n.startLoad(t, "-backlog 185") // the copy must take longer than a readiness probe's period
	awaitHealthy(t, n)
	n.run(t, `kubectl delete pvc --wait=false data-`+replaced+`; kubectl delete pod `+replaced)
	refusals := awaitEviction(t, n, evicted, "?dryRun=All")
	t.Logf("the eviction was refused %d times", refusals)
	if refusals == 0 {
		t.Errorf("the eviction of %s was granted at once, want a refusal while %s has no data", evicted, replaced)
	}
	isCurrent := func(r wire.Replica) bool { return r.Node == replaced && r.State == wire.ReplicaCurrent }
	for _, store := range clusterStatus(t, n, observer).Stores {
		if !slices.ContainsFunc(store.Replicas, isCurrent) {
			t.Errorf("%s: got the replicas %+v when the eviction was granted, want a current one on %s", store.Name, store.Replicas, replaced)
		}
	}
	awaitEviction(t, n, evicted, "")
	n.run(t, `kubectl wait --timeout 5m --for=jsonpath={.status.readyReplicas}=2 statefulset/waybill`)
	awaitHealthy(t, n)
	verify()
}

// awaitEviction requests the eviction of a pod until its disruption budget permits it.
func awaitEviction(t *testing.T, n *namespace, pod, query string) (refusals int) {
	t.Helper()
	request := fmt.Sprintf(`echo '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": %q}}' |
		kubectl create -f - --raw "/api/v1/namespaces/$NAMESPACE/pods/%[1]s/eviction%s"`, pod, query)
	await(t, func() error {
		_, err := n.try(request)
		if err != nil && !strings.Contains(err.Error(), "disruption budget") {
			t.Fatal(err)
		}
		if err != nil {
			refusals++
		}
		return err
	})
	return refusals
}

// Requests may fail, because a Service uses the pods of a lost node until Kubernetes notices the loss. All confirmed
// messages must be delivered before the node returns.
func testLostNode(t *testing.T, n *namespace) {
	pod := nodePods[1]
	if n.nodeOf(t, pod) == n.nodeOf(t, "load") {
		pod = nodePods[2]
	}
	node := n.nodeOf(t, pod)
	verify := n.startLoad(t, "-allow-failures")
	n.run(t, os.Getenv("KUBE_DISCONNECT")+" "+node)
	defer func() {
		n.run(t, os.Getenv("KUBE_RECONNECT")+" "+node)
		awaitHealthy(t, n)
		n.run(t, `kubectl exec waybill-0 -- waybill cluster verify`)
	}()
	n.run(t, `kubectl wait --timeout 5m --for=condition=Ready=false pod/`+pod)
	verify()
	n.startLoad(t, "")() // the remaining nodes serve new clients without a failure
}
