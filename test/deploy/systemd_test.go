//go:build integration

package deploy

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

const unitPath = root + "/deploy/systemd/waybill.service"

func unitSetting(t *testing.T, name string) string {
	t.Helper()
	match := regexp.MustCompile(`(?m)^` + name + `=(.*)$`).FindStringSubmatch(read(t, unitPath))
	if match == nil {
		t.Fatalf("the unit has no %s", name)
	}
	return match[1]
}

func TestSystemd_UnitPassesVerify(t *testing.T) {
	// The program must exist, and the targets that the unit names come from the extracted package.
	dir, path := harness.Systemd(t), filepath.Join(t.TempDir(), "waybill.service")
	must(t, os.WriteFile(path, []byte(strings.Replace(read(t, unitPath), "/usr/local/bin/waybill", harness.Binary(t), 1)), 0o644))
	libraries, err := filepath.Glob(dir + "/usr/lib/*-linux-gnu/systemd")
	if err != nil || len(libraries) != 1 {
		t.Fatalf("got the library directories %v and %v, want one", libraries, err)
	}
	cmd := exec.Command(dir+"/usr/bin/systemd-analyze", "verify", "--man=no", path)
	cmd.Env = append(os.Environ(), "LD_LIBRARY_PATH="+libraries[0]+":"+filepath.Dir(libraries[0]),
		"SYSTEMD_UNIT_PATH="+dir+"/lib/systemd/system:"+dir+"/usr/lib/systemd/system")
	// An unknown setting or an invalid value is only a warning.
	if out, err := cmd.CombinedOutput(); err != nil || strings.Contains(string(out), "waybill") {
		t.Errorf("got %v and the output %s, want no complaint about the unit", err, out)
	}
}

func TestSystemd_OnlyInvalidConfigurationPreventsRestart(t *testing.T) {
	start := func(data, options string) *harness.Process {
		args := strings.NewReplacer("/var/lib/waybill", data, "$OPTIONS", options).Replace(unitSetting(t, "ExecStart"))
		return harness.Program(t, "node", exec.Command(harness.Binary(t), strings.Fields(args)[1:]...))
	}
	const anyPorts = "--listen 127.0.0.1:0 --http 127.0.0.1:0"
	data := t.TempDir()
	running := start(data, anyPorts)
	address := running.AwaitOutput(regexp.MustCompile(`127\.0\.0\.1:\d+`))[0]
	for name, c := range map[string]struct {
		node      *harness.Process
		isLasting bool
	}{
		"invalid configuration": {start(t.TempDir(), anyPorts+" --replicas 9"), true},
		"directory in use":      {start(data, anyPorts), false},
		"address in use":        {start(t.TempDir(), "--http 127.0.0.1:0 --listen "+address), false},
	} {
		if code := strconv.Itoa(c.node.Exit(harness.Timeout)); (code == unitSetting(t, "RestartPreventExitStatus")) != c.isLasting {
			t.Errorf("%s: got the exit code %s, want it to prevent a restart: %t", name, code, c.isLasting)
		}
	}
}
