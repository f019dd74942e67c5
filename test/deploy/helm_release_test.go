//go:build integration

package deploy

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/waybill-mq/waybill/test/harness"
)

const (
	chart = root + "/deploy/helm/waybill"
	// The release and namespace that the guide uses.
	releaseName, namespace = "waybill", "mq"
	imageValues            = "image.registry=registry.example,image.tag=v1"
)

// object holds the fields that the tests use of any Kubernetes object.
type object struct {
	Kind     string   `yaml:"kind"`
	Metadata metadata `yaml:"metadata"`
	Spec     struct {
		Replicas       int            `yaml:"replicas"`
		ServiceName    string         `yaml:"serviceName"`
		PodManagement  string         `yaml:"podManagementPolicy"`
		PublishUnready bool           `yaml:"publishNotReadyAddresses"`
		Selector       map[string]any `yaml:"selector"`
		Ports          []struct {
			Port   int    `yaml:"port"`
			Target string `yaml:"targetPort"`
		} `yaml:"ports"`
		Template struct {
			Metadata metadata `yaml:"metadata"`
			Spec     podSpec  `yaml:"spec"`
		} `yaml:"template"`
		Claims []object `yaml:"volumeClaimTemplates"`
	} `yaml:"spec"`
}

type metadata struct {
	Name   string            `yaml:"name"`
	Labels map[string]string `yaml:"labels"`
}

type podSpec struct {
	Security   map[string]any  `yaml:"securityContext"`
	Containers []containerSpec `yaml:"containers"`
	Volumes    []struct {
		Name      string `yaml:"name"`
		Secret    secret `yaml:"secret"`
		Projected struct {
			Sources []struct {
				Secret secret `yaml:"secret"`
			} `yaml:"sources"`
		} `yaml:"projected"`
	} `yaml:"volumes"`
}

type secret struct {
	SecretName string              `yaml:"secretName"`
	Name       string              `yaml:"name"`
	Items      []map[string]string `yaml:"items"`
}

type containerSpec struct {
	Image    string         `yaml:"image"`
	Args     []string       `yaml:"args"`
	Security map[string]any `yaml:"securityContext"`
	Env      []struct {
		Name  string                       `yaml:"name"`
		Value string                       `yaml:"value"`
		From  map[string]map[string]string `yaml:"valueFrom"`
	} `yaml:"env"`
	Ports []struct {
		Name string `yaml:"name"`
		Port int    `yaml:"containerPort"`
	} `yaml:"ports"`
	Mounts []struct {
		Name string `yaml:"name"`
		Path string `yaml:"mountPath"`
	} `yaml:"volumeMounts"`
	Startup   *probe `yaml:"startupProbe"`
	Readiness *probe `yaml:"readinessProbe"`
	Liveness  *probe `yaml:"livenessProbe"`
}

// port returns the number of a named port, or 0.
func (s *containerSpec) port(name string) int {
	for _, p := range s.Ports {
		if p.Name == name {
			return p.Port
		}
	}
	return 0
}

type probe struct {
	Exec map[string][]string `yaml:"exec"`
	HTTP map[string]string   `yaml:"httpGet"`
}

// helm returns a helm command for the chart, with image values and the given ones.
func helm(t *testing.T, values string, args ...string) *exec.Cmd {
	t.Helper()
	args = append(args, chart, "--namespace", namespace, "--set", imageValues, "--set", values)
	return exec.Command(harness.CondaProgram(t, "helm", "kubernetes-helm=4.2.0"), args...)
}

func renderChart(t *testing.T, values string) (objects []*object) {
	t.Helper()
	documents := yaml.NewDecoder(strings.NewReader(output(t, helm(t, values, "template", releaseName))))
	for {
		o := &object{}
		err := documents.Decode(o)
		if errors.Is(err, io.EOF) {
			return objects
		}
		must(t, err)
		objects = append(objects, o)
	}
}

// pod is one replica of a StatefulSet or Deployment.
type pod struct {
	*container

	owner *object
	spec  *containerSpec
}

// release runs the pods of the chart.
type release struct {
	*network

	pods []*pod
	dir  string // contains the guide's directory mesh, and secrets/NAME for each Secret
}

func newRelease(t *testing.T, values string) *release {
	t.Helper()
	r := &release{network: newNetwork(t), dir: t.TempDir()}
	objects := renderChart(t, values)
	for _, o := range objects {
		for i := range o.Spec.Replicas {
			r.addPod(o, fmt.Sprintf("%s-%d", o.Metadata.Name, i))
		}
	}
	for _, o := range objects {
		if o.Kind == "Service" {
			r.addService(o)
		}
	}
	return r
}

func (r *release) addPod(owner *object, name string) {
	spec := &owner.Spec.Template.Spec.Containers[0]
	program, _, _ := strings.Cut(filepath.Base(spec.Image), ":")
	_, service, isService := strings.Cut(program, "-")
	stage := "waybill"
	if isService {
		stage = "service"
	}
	c := r.add(service, name)
	c.argv = append(entrypoint(r.t, stage), spec.Args...)
	for _, variable := range spec.Env {
		value := variable.Value
		if variable.From["fieldRef"]["fieldPath"] == "metadata.name" {
			value = name
		}
		for earlier, text := range c.env {
			value = strings.ReplaceAll(value, "$("+earlier+")", text)
		}
		c.env[variable.Name] = value
	}
	r.pods = append(r.pods, &pod{container: c, owner: owner, spec: spec})
}

// addService gives the Service's DNS names to the pods that it selects.
func (r *release) addService(service *object) {
	domain := service.Metadata.Name + "." + namespace + ".svc"
	for _, p := range r.pods {
		if !selects(service.Spec.Selector, p.owner) {
			continue
		}
		p.names = append(p.names, domain)
		if p.owner.Spec.ServiceName == service.Metadata.Name && service.Spec.PublishUnready {
			p.names = append(p.names, p.names[0]+"."+domain)
		}
		for _, port := range service.Spec.Ports {
			if got := p.spec.port(port.Target); got != port.Port {
				r.t.Errorf("%s: got port %d for %s of %s, want %d", p.names[0], got, port.Target, domain, port.Port)
			}
		}
	}
}

// selects reports whether a workload's pods have all the labels.
func selects(labels map[string]any, workload *object) bool {
	for key, value := range labels {
		if workload.Spec.Template.Metadata.Labels[key] != value {
			return false
		}
	}
	return len(labels) > 0
}

// kubectlCreateSecret implements `kubectl create secret generic NAME --from-file=KEY=PATH...`.
const kubectlCreateSecret = `kubectl() {
	while [ "$1" != generic ]; do shift; done
	dir=secrets/$2; shift 2; mkdir -p "$dir"
	for flag; do pair=${flag#--from-file=}; cp "${pair#*=}" "$dir/${pair%%=*}"; done
}
`

// createSecrets runs the guide's waybill init and kubectl create secret commands.
func (r *release) createSecrets() {
	r.t.Helper()
	guide := strings.ReplaceAll(read(r.t, root+"/docs/how-to/deploy-on-kubernetes.md"), "\\\n", "")
	run := func(linePrefix string) {
		lines := regexp.MustCompile(`(?m)^`+linePrefix+`.*`).FindAllString(guide, -1)
		cmd := exec.Command("sh", "-ec", kubectlCreateSecret+strings.Join(lines, "\n"))
		cmd.Dir, cmd.Env = r.dir, []string{"PATH=" + filepath.Dir(harness.Binary(r.t)) + ":" + os.Getenv("PATH")}
		output(r.t, cmd)
	}
	run("waybill init ")
	r.extendCertificate(filepath.Join(r.dir, "mesh"))
	run("kubectl -n " + namespace + " create secret ")
}

// up starts all pods at once and waits until all their probes succeed.
func (r *release) up() {
	r.t.Helper()
	for _, p := range r.pods {
		volumes := r.createVolumes(p.owner)
		for _, mount := range p.spec.Mounts {
			if p.mounts[mount.Path] = volumes[mount.Name]; volumes[mount.Name] == "" {
				r.t.Fatalf("%s mounts %s, but has only the volumes %v", p.names[0], mount.Name, slices.Sorted(maps.Keys(volumes)))
			}
		}
		p.start()
	}
	for _, p := range r.pods {
		for _, check := range []*probe{p.spec.Startup, p.spec.Readiness, p.spec.Liveness} {
			if check != nil {
				p.awaitCheck(func() error { return p.probe(check) })
			}
		}
	}
}

// createVolumes returns a local directory for each volume of one of the workload's pods.
func (r *release) createVolumes(workload *object) map[string]string {
	t, volumes := r.t, map[string]string{}
	for i := range workload.Spec.Claims {
		volumes[workload.Spec.Claims[i].Metadata.Name] = t.TempDir()
	}
	for _, v := range workload.Spec.Template.Spec.Volumes {
		dir := t.TempDir()
		if v.Secret.SecretName != "" {
			must(t, os.CopyFS(dir, os.DirFS(filepath.Join(r.dir, "secrets", v.Secret.SecretName))))
		}
		for _, source := range v.Projected.Sources {
			for _, item := range source.Secret.Items {
				must(t, os.Symlink(filepath.Join(r.dir, "secrets", source.Secret.Name, item["key"]), filepath.Join(dir, item["path"])))
			}
		}
		volumes[v.Name] = dir
	}
	return volumes
}

func (p *pod) probe(check *probe) error {
	if check.Exec != nil {
		return p.exec(check.Exec["command"]...)
	}
	url := fmt.Sprintf("%s://%s:%d%s", check.HTTP["scheme"], p.address, p.spec.port(check.HTTP["port"]), check.HTTP["path"])
	_, err := p.network.get(url, &tls.Config{InsecureSkipVerify: true}, "") // the kubelet does not verify certificates
	return err
}

// exercise publishes and consumes a message as admin at natsURL, and scrapes the metrics as a viewer.
func (r *release) exercise(natsURL string, routers int) {
	t := r.t
	t.Helper()
	ca := filepath.Join(r.dir, "mesh", "ca.pem")
	client := r.add("", "client")
	client.env["NATS_URL"], client.env["NATS_CA"], client.env["NATS_NKEY"] = natsURL, ca, filepath.Join(r.dir, "mesh", "admin.nk")
	must(t, client.exec("waybill", "mesh", "ready", "--wait", "3m"))
	publish(t, client, "from a pod")
	consume(t, client, "from a pod")
	must(t, client.exec("waybill", "user", "add", "prometheus", "--role", "viewer", "--dir", r.dir))
	r.scrape("https://waybill-http.mq.svc:8000/metrics", ca, filepath.Join(r.dir, "prometheus.token"), routers)
}
