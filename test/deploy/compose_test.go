//go:build integration

package deploy

import (
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/test/harness"
)

var (
	composeFiles = []string{"compose.yaml", "cluster.yaml", "services.yaml"}
	brokers      = []string{"artemis", "pulsar", "rabbitmq", "redis"}
	pinnedImage  = regexp.MustCompile(`^[a-z0-9./-]+:v?\d+\.\d+\.\d+[a-z0-9.-]*$`)
)

func TestCompose_EveryFileAndProfileRenders(t *testing.T) {
	for _, file := range composeFiles {
		for _, profile := range append([]string{"cli", "monitoring"}, brokers...) {
			t.Run(file+"/"+profile, func(t *testing.T) {
				services := renderCompose(t, file, profile)
				for name, s := range services {
					checkImage(t, name, s)
					checkNetwork(t, name, s)
					checkLifecycle(t, name, s)
					checkVolumes(t, name, s)
				}
			})
		}
	}
}

func checkImage(t *testing.T, name string, s *composeService) {
	t.Helper()
	if s.Build == nil {
		if !pinnedImage.MatchString(s.Image) || strings.Contains(s.Image, "waybill") {
			t.Errorf("%s: got image %q, want a third-party image with a full version", name, s.Image)
		}
		return
	}
	if s.PullPolicy != "never" || !s.ReadOnly {
		t.Errorf("%s: got pull_policy %q and read_only %t, want a local build with a read-only root", name, s.PullPolicy, s.ReadOnly)
	}
	for _, path := range []string{s.Build.Dockerfile, s.Build.Args["PROGRAM"]} {
		if _, err := os.Stat(filepath.Join(s.Build.Context, path)); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func checkNetwork(t *testing.T, name string, s *composeService) {
	t.Helper()
	if s.NetworkMode != "" {
		t.Errorf("%s: got network_mode %q, want the project's bridge network", name, s.NetworkMode)
	}
	for _, port := range s.Ports {
		if port.HostIP != "127.0.0.1" {
			t.Errorf("%s: port %d is published on %q by default, want 127.0.0.1", name, port.Target, port.HostIP)
		}
	}
}

func checkLifecycle(t *testing.T, name string, s *composeService) {
	t.Helper()
	if s.Restart == "" {
		return // not a server
	}
	if len(s.Healthcheck.Test) == 0 {
		t.Errorf("%s has no health check", name)
	}
	if s.Build != nil && s.DependsOn["init"].Required {
		t.Errorf("%s requires init, so it stays down if init fails while Compose replaces it", name)
	}
	if grace, _ := time.ParseDuration(s.GracePeriod); s.Build != nil && grace < 2*up.DefaultDrain {
		t.Errorf("%s: got stop_grace_period %q, want at least twice the drain timeout of %v", name, s.GracePeriod, up.DefaultDrain)
	}
}

// A volume on a directory that the image does not give to its user would belong to root.
func checkVolumes(t *testing.T, name string, s *composeService) {
	t.Helper()
	owned := instruction(t, "waybill", "RUN") + " /tmp "
	for _, v := range s.Volumes {
		if _, err := os.Stat(v.Source); v.Type == "bind" && err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if v.Type == "volume" && s.Build != nil && !strings.Contains(owned, " "+v.Target+" ") {
			t.Errorf("%s: the Dockerfile does not create %s", name, v.Target)
		}
	}
}

// `up --build` builds only the images of active services.
func TestCompose_BuildUpgradesEveryProfile(t *testing.T) {
	for _, file := range composeFiles {
		built := map[string]bool{}
		for _, s := range renderCompose(t, file) {
			built[s.Image] = s.Image != ""
		}
		for name, s := range renderCompose(t, file, "*") {
			if s.Build != nil && !built[s.Image] {
				t.Errorf("%s: %s has the image %q, want one of %v", file, name, s.Image, built)
			}
		}
	}
}

func TestCompose_NodesAdvertisePublishedHTTPAddress(t *testing.T) {
	for file, want := range map[string]map[string]string{
		"compose.yaml": {"waybill": "mq.example:9000"},
		"cluster.yaml": {"node1": "mq.example:8000", "node2": "mq.example:8001", "node3": "mq.example:8002"},
	} {
		services := renderComposeWith(t, []string{"PUBLIC_HOST=mq.example", "HTTP_PORT=9000"}, file)
		for name, address := range want {
			if got := services[name].Environment["WAYBILL_HTTP_ADVERTISE"]; got != address {
				t.Errorf("%s: got %q, want %q", name, got, address)
			}
		}
	}
}

func TestCompose_VariablesScaleServices(t *testing.T) {
	var variables []string
	for i, name := range harness.Services {
		variables = append(variables, fmt.Sprintf("%s_SCALE=%d", strings.ToUpper(name), i+2))
	}
	services := renderComposeWith(t, variables, "services.yaml")
	for i, name := range harness.Services {
		if got := services[name].Scale; got != i+2 {
			t.Errorf("%s: got scale %d, want %d", name, got, i+2)
		}
	}
}

func TestCompose_InitAddsPublicHost(t *testing.T) {
	p := newProject(t, "compose.yaml", nil)
	p.up("init")
	c, servers := p.first("init"), p.volumes["server-secrets"]
	authority := read(t, filepath.Join(servers, "ca.pem"))
	for _, step := range []struct {
		host  string
		valid bool
	}{{"mq.example", true}, {"", true}, {"other.example:4222", false}} {
		c.env["HOSTS"] = renderComposeWith(t, []string{"PUBLIC_HOST=" + step.host}, "compose.yaml")["init"].Environment["HOSTS"]
		c.env["HOSTS"] = strings.TrimPrefix(c.env["HOSTS"], "localhost,") // localize would make it a new host
		if err := c.exec(c.argv...); (err == nil) != step.valid {
			t.Fatalf("PUBLIC_HOST=%s: got %v, want success: %t", step.host, err, step.valid)
		}
		pair, err := tls.LoadX509KeyPair(filepath.Join(servers, "server.pem"), filepath.Join(servers, "server-key.pem"))
		must(t, err)
		must(t, errors.Join(pair.Leaf.VerifyHostname("mq.example"), pair.Leaf.VerifyHostname("nats")))
		if read(t, filepath.Join(servers, "ca.pem")) != authority || !strings.Contains(read(t, filepath.Join(servers, "waybill.yaml")), `"mq.example"`) {
			t.Errorf("PUBLIC_HOST=%s: want the first CA, and mq.example in allowed_hosts", step.host)
		}
	}
}

func TestCompose_RestoresBackupFromStdin(t *testing.T) {
	t.Parallel()
	p := newProject(t, "compose.yaml", nil)
	p.up("waybill")
	cli, node, restore := p.first("cli"), p.first("waybill"), p.first("restore")
	publish(t, cli, "backed up")
	backup := output(t, cli.command("waybill", "backup", "-"))
	node.stop()

	node.mounts["/data"], node.env = t.TempDir(), renderComposeWith(t, []string{"AWAIT_RESTORE=true"}, "compose.yaml")["waybill"].Environment
	node.start()
	node.process.AwaitOutput(regexp.MustCompile("waiting for a restore"))
	cmd := restore.command(append(restore.argv, "--resume")...)
	cmd.Stdin = strings.NewReader(backup)
	output(t, cmd)
	p.await("waybill")
	consume(t, cli, "backed up")
	node.process.AwaitOutput(regexp.MustCompile(regexp.QuoteMeta(node.localize("open the console at https://localhost:8000/"))))
}

func TestCompose_BrokerProfilesConfigureTheirBroker(t *testing.T) {
	for _, broker := range brokers {
		t.Run(broker, func(t *testing.T) {
			p := newProject(t, "compose.yaml", nil, broker)
			c := p.first("use-" + broker)
			must(t, c.exec("waybill", "config", "check", "/broker.yaml"))
			if got, want := read(t, c.mounts["/broker.yaml"]), p.first(broker).address+":"; !strings.Contains(got, want) {
				t.Errorf("got configuration %q, want the broker's address %s", got, want)
			}
		})
	}
}

func TestCompose_ContainersGetOnlyTheirSecrets(t *testing.T) {
	for _, file := range composeFiles {
		p := newProject(t, file, nil, "monitoring", "redis")
		p.up("init")
		for name, s := range p.services {
			forbidden := []string{"ca-key.pem", "admin.token", "admin.nk"}
			if s.Environment["NATS_NKEY"] == "/etc/waybill/admin.nk" {
				forbidden = []string{"ca-key.pem", "server-key.pem", "node-key.pem", "service.nk"}
			}
			for _, dir := range p.first(name).mounts {
				for _, secret := range forbidden {
					if _, err := os.Stat(filepath.Join(dir, secret)); err == nil && name != "init" {
						t.Errorf("%s: %s can read %s, want it hidden", file, name, secret)
					}
				}
			}
		}
	}
}

func TestCompose_SingleNodeKeepsDataAndCredentials(t *testing.T) {
	t.Parallel()
	p := newProject(t, "compose.yaml", nil, "monitoring")
	p.up("waybill")
	host := p.hostClient()
	publish(t, host, "before the restart")
	p.scrapeAsPrometheus(1)
	credentials := p.volumes["prometheus-credentials"]
	p.scrape("https://waybill:8000/metrics", filepath.Join(credentials, "ca.pem"), filepath.Join(credentials, "prometheus.token"), 1)
	prometheus := p.first("prometheus")
	prometheus.mountFile(composeDir+"/prometheus.yaml", "/config") // now that the rule file is mounted
	must(t, prometheus.exec(harness.Promtool(t), "check", "config", "/config"))

	p.first("waybill").stop()
	if p.checkHealth("waybill", p.first("waybill")) == nil {
		t.Error("the health check passes for a stopped container")
	}
	for _, c := range p.containers {
		c.process = nil
	}
	p.up("waybill")
	consume(t, p.first("cli"), "before the restart")
	p.scrapeAsPrometheus(1)
	delete(host.env, "NATS_NKEY")
	if err := host.exec("waybill", "mesh", "stats"); err == nil || !strings.Contains(err.Error(), "requires credentials") {
		t.Errorf("without credentials: got %v, want a refusal", err)
	}
}

func TestCompose_ClusterSurvivesStoppedNode(t *testing.T) {
	p := newProject(t, "cluster.yaml", nil, "monitoring")
	p.up("node1", "node2", "node3")
	host := p.hostClient()
	publish(t, host, "replicated")
	p.scrapeAsPrometheus(3)
	p.first("node3").stop()
	p.up("node1", "node2")
	consume(t, host, "replicated")
}

func TestCompose_SeparateServicesScale(t *testing.T) {
	t.Parallel()
	p := newProject(t, "services.yaml", map[string]int{"router": 2}, "monitoring")
	p.up(harness.Services...)
	must(t, p.first("cli").exec("waybill", "mesh", "ready", "--wait", "3m"))
	publish(t, p.hostClient(), "scaled")
	consume(t, p.first("cli"), "scaled")
	p.scrapeAsPrometheus(2)

	stopped := p.replicas["router"][1]
	stopped.stop()
	if p.checkHealth("router", stopped) == nil {
		t.Error("the health check of a stopped router passes while another router runs")
	}
}

func TestCompose_RedisProfileDeliversTopics(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("redis-server"); err != nil { // the containers use PATH, where only Debian's package puts it
		output(t, exec.Command("env", "WAYBILL_REDIS=7", root+"/deploy/brokers/redis.sh", "install"))
	}
	p := newProject(t, "compose.yaml", nil, "redis")
	p.up("waybill", "use-redis")
	cli := p.first("cli")
	subscriber := harness.Program(t, "redis-cli", p.first("redis").command("sh", "-c",
		"REDISCLI_AUTH=$(cat /etc/waybill-broker/password) exec redis-cli -h localhost subscribe topic:prices"))
	subscriber.AwaitOutput(regexp.MustCompile(`topic:prices\s+1`))
	must(t, cli.exec("waybill", "pub", "topic", "prices", "gold"))
	subscriber.AwaitOutput(regexp.MustCompile(`gold`))
	publish(t, cli, "builtin")
	consume(t, cli, "builtin")
}
