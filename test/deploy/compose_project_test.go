//go:build integration

package deploy

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/waybill-mq/waybill/test/harness"
)

const composeDir = root + "/deploy/compose"

// composeService is a service in the output of docker-compose config.
type composeService struct {
	Image string `json:"image"`
	// Build is the service's own build or, if it uses the image of another service, the build of that service.
	Build *struct {
		Context    string            `json:"context"`
		Dockerfile string            `json:"dockerfile"`
		Target     string            `json:"target"`
		Args       map[string]string `json:"args"`
	} `json:"build"`
	Entrypoint  []string          `json:"entrypoint"`
	Command     []string          `json:"command"`
	Environment map[string]string `json:"environment"`
	PullPolicy  string            `json:"pull_policy"`
	Scale       int               `json:"scale"`
	WorkingDir  string            `json:"working_dir"`
	ReadOnly    bool              `json:"read_only"`
	NetworkMode string            `json:"network_mode"`
	Restart     string            `json:"restart"`
	GracePeriod string            `json:"stop_grace_period"`
	Networks    map[string]struct {
		Aliases []string `json:"aliases"`
	} `json:"networks"`
	Ports []struct {
		HostIP string `json:"host_ip"`
		Target int    `json:"target"`
	} `json:"ports"`
	Volumes []struct {
		Type   string `json:"type"`
		Source string `json:"source"`
		Target string `json:"target"`
	} `json:"volumes"`
	Healthcheck struct {
		Test []string `json:"test"`
	} `json:"healthcheck"`
	DependsOn map[string]struct {
		Condition string `json:"condition"`
		Required  bool   `json:"required"`
	} `json:"depends_on"`
}

// renderCompose returns the services of a file. No variable is set, as in a new shell.
func renderCompose(t *testing.T, file string, profiles ...string) map[string]*composeService {
	t.Helper()
	return renderComposeWith(t, nil, file, profiles...)
}

// renderComposeWith is like renderCompose, with variables in the form NAME=VALUE.
func renderComposeWith(t *testing.T, variables []string, file string, profiles ...string) map[string]*composeService {
	t.Helper()
	args := []string{"--env-file", os.DevNull, "--file", filepath.Join(composeDir, file)}
	for _, profile := range profiles {
		args = append(args, "--profile", profile)
	}
	cmd := exec.Command(harness.CondaProgram(t, "docker-compose", "docker-compose=5.5.1"), append(args, "config", "--format", "json")...)
	cmd.Env = append([]string{"HOME=" + t.TempDir(), "PATH=" + os.Getenv("PATH")}, variables...)
	var rendered struct {
		Services map[string]*composeService `json:"services"`
	}
	must(t, json.Unmarshal([]byte(strings.ReplaceAll(output(t, cmd), "$$", "$")), &rendered)) // the output escapes each $
	for _, s := range rendered.Services {
		if builder := rendered.Services["init"]; s.Build == nil && s.Image == builder.Image {
			s.Build = builder.Build
		}
	}
	return rendered.Services
}

// project runs the services of a Compose file.
type project struct {
	*network

	services map[string]*composeService
	replicas map[string][]*container
	volumes  map[string]string // local directory by volume name
}

// newProject creates the containers of a file with the profile cli and the given ones. scale has the
// number of replicas of the services that need more than one.
func newProject(t *testing.T, file string, scale map[string]int, profiles ...string) *project {
	t.Helper()
	p := &project{
		network: newNetwork(t), services: renderCompose(t, file, append(profiles, "cli")...),
		replicas: map[string][]*container{}, volumes: map[string]string{},
	}
	for _, name := range slices.Sorted(maps.Keys(p.services)) {
		for i := range max(1, scale[name]) {
			p.replicas[name] = append(p.replicas[name], p.create(name, i+1))
		}
	}
	for name, s := range p.services { // a file may name any container, so all must exist first
		for _, v := range s.Volumes {
			if v.Type == "bind" {
				p.first(name).mountFile(v.Source, v.Target)
			}
		}
	}
	return p
}

func (p *project) first(service string) *container { return p.replicas[service][0] }

func (p *project) create(name string, replica int) *container {
	s, program := p.services[name], ""
	argv := s.Entrypoint
	if s.Build != nil && argv == nil {
		argv = entrypoint(p.t, s.Build.Target)
	}
	if s.Build != nil && s.Build.Target == "service" {
		program = strings.TrimPrefix(filepath.Base(s.Build.Args["PROGRAM"]), "waybill-")
	}
	c := p.add(program, append([]string{fmt.Sprintf("%s-%d", name, replica), name}, s.Networks["default"].Aliases...)...)
	c.argv, c.workDir = slices.Concat(argv, s.Command), cmp.Or(s.WorkingDir, "/")
	maps.Copy(c.env, s.Environment)
	for _, v := range s.Volumes {
		if v.Type != "volume" {
			continue
		}
		if v.Source == "" || p.volumes[v.Source] == "" { // an anonymous volume is not shared
			p.volumes[v.Source] = p.t.TempDir()
		}
		c.mounts[v.Target] = p.volumes[v.Source]
	}
	return c
}

// up starts the named services after their dependencies, and waits until each is healthy or, if it
// has no health check, has completed.
func (p *project) up(names ...string) {
	p.t.Helper()
	for _, name := range names {
		p.start(name)
	}
	for _, name := range names {
		p.await(name)
	}
}

func (p *project) start(name string) {
	p.t.Helper()
	if p.first(name).process != nil {
		return
	}
	for dependency := range p.services[name].DependsOn {
		if p.services[dependency] != nil { // otherwise its profile is not enabled
			p.up(dependency)
		}
	}
	for _, c := range p.replicas[name] {
		c.start()
	}
}

func (p *project) await(name string) {
	p.t.Helper()
	for _, c := range p.replicas[name] {
		if len(p.services[name].Healthcheck.Test) > 0 {
			c.awaitCheck(func() error { return p.checkHealth(name, c) })
		} else if code := c.process.Exit(harness.Timeout); code != 0 {
			p.t.Fatalf("%s: got exit code %d, want 0", name, code)
		}
	}
	if name == "init" && p.certificate == nil {
		p.extendCertificate(p.volumes["secrets"])
		must(p.t, p.first(name).exec(p.first(name).argv...)) // copies the new certificate, as after a renewal
	}
}

func (p *project) checkHealth(name string, c *container) error {
	test := p.services[name].Healthcheck.Test
	if test[0] == "CMD-SHELL" {
		return c.exec("sh", "-c", test[1])
	}
	return c.exec(test[1:]...)
}

// hostClient returns a CLI outside the network, with the files that the guide copies to the host. It
// connects to the containers that publish the NATS port.
func (p *project) hostClient() *container {
	var urls []string
	for name, s := range p.services {
		for _, port := range s.Ports {
			if port.Target == 4222 {
				urls = append(urls, "tls://"+p.first(name).address+":4222")
			}
		}
	}
	c := p.add("", "host")
	c.env["NATS_URL"] = strings.Join(urls, ",")
	c.env["NATS_CA"], c.env["NATS_NKEY"] = filepath.Join(p.volumes["secrets"], "ca.pem"), filepath.Join(p.volumes["secrets"], "admin.nk")
	return c
}

// scrapeAsPrometheus scrapes the target of the prometheus service with that container's files.
func (p *project) scrapeAsPrometheus(routers int) {
	t := p.t
	t.Helper()
	p.up("prometheus-user")
	var config struct {
		Jobs []struct {
			Scheme        string            `yaml:"scheme"`
			Authorization map[string]string `yaml:"authorization"`
			TLS           map[string]string `yaml:"tls_config"`
			Static        []struct {
				Targets []string `yaml:"targets"`
			} `yaml:"static_configs"`
		} `yaml:"scrape_configs"`
	}
	must(t, yaml.Unmarshal([]byte(read(t, composeDir+"/prometheus.yaml")), &config))
	job, c := config.Jobs[0], p.first("prometheus")
	p.scrape(job.Scheme+"://"+job.Static[0].Targets[0]+"/metrics", c.localize(job.TLS["ca_file"]), c.localize(job.Authorization["credentials_file"]), routers)
}
