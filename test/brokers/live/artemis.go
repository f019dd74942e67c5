package live

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Artemis is a running Apache Artemis.
type Artemis struct{ *server }

var artemis = kind{
	name: "Artemis", script: "artemis.sh", ports: []string{"STOMP_PORT", "STOMP_PLAIN_PORT", "HTTP_PORT", "CORE_PORT"}, addresses: 3,
}

// ArtemisRelease returns the release of Artemis that WAYBILL_ARTEMIS selects. The default is "2.58".
func ArtemisRelease() string { return cmp.Or(os.Getenv("WAYBILL_ARTEMIS"), "2.58") }

// SharedArtemis returns the broker shared by all tests in this process. Tests must not stop it.
// Artemis has no virtual hosts, so the broker is cleared when each test ends, and tests that use it
// must not run in parallel.
func SharedArtemis(t testing.TB) *Artemis {
	t.Helper()
	a := &Artemis{artemis.shared(t)}
	t.Cleanup(func() { a.Clear(t) })
	return a
}

// RunArtemis starts a broker that stops, and removes its data, when this process exits. The data is
// stored under parentDir, or the system's temporary directory if that is empty. The environment
// entries, such as HEAP=1G, are passed to the script.
func RunArtemis(parentDir string, environment ...string) (*Artemis, error) {
	s, err := artemis.run(parentDir, environment...)
	return &Artemis{s}, err
}

// StartArtemis starts a private broker that the test may kill and restart. The config lines are
// added to its broker properties.
func StartArtemis(t testing.TB, config ...string) *Artemis {
	t.Helper()
	return &Artemis{artemis.start(t, config...)}
}

// FillDisk makes a broker that was started with minDiskFree find no free space at its next disk scan,
// until free is called. The broker measures the file system of its paging directory, which FillDisk
// replaces with a link to /proc.
func (a *Artemis) FillDisk(t testing.TB) (free func()) {
	t.Helper()
	paging := filepath.Join(a.dir, "instance", "data", "paging")
	if err := errors.Join(os.Rename(paging, paging+".real"), os.Symlink("/proc", paging)); err != nil {
		t.Fatal(err)
	}
	return func() {
		if err := errors.Join(os.Remove(paging), os.Rename(paging+".real", paging)); err != nil {
			t.Fatal(err)
		}
	}
}

// URL returns the STOMP URL, with credentials. On this acceptor, a destination that starts with
// /queue/ is a queue and one that starts with /topic/ is a topic.
func (a *Artemis) URL() string { return a.addresses[0] }

// PlainURL returns the URL of a STOMP acceptor that uses destination names unchanged.
func (a *Artemis) PlainURL() string { return a.addresses[1] }

// AdminURL returns the URL of the web server that has the Jolokia endpoint, without credentials.
func (a *Artemis) AdminURL() string {
	_, host, _ := strings.Cut(a.addresses[2], "@")
	return "http://" + host
}

// ClassPath returns the Java class path of the broker's installation, which includes its JMS clients.
func (a *Artemis) ClassPath(t testing.TB) string {
	t.Helper()
	profile, err := os.ReadFile(filepath.Join(a.dir, "instance", "etc", "artemis.profile"))
	home := regexp.MustCompile(`(?m)^ARTEMIS_HOME='(.*)'`).FindSubmatch(profile)
	if home == nil {
		t.Fatalf("failed to read ARTEMIS_HOME from the broker's profile: %v", err)
	}
	return filepath.Join(string(home[1]), "lib", "*")
}
