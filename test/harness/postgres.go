package harness

import (
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"regexp"
	"strconv"
	"syscall"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
)

// PostgresPassword is the password of the superuser postgres.
const PostgresPassword = "S3cret-of-postgres"

// Postgres is a PostgreSQL server on a loopback port.
type Postgres struct {
	Address string

	t        testing.TB
	bin, dir string
	settings []string
	owner    *syscall.Credential // nil unless the tests run as root
	process  *Process
}

// StartPostgres starts a new server that requires passwords, and kills it when the test ends. It uses the programs
// in PATH or else those of Debian's package, which it installs if necessary. Each setting (NAME=VALUE) overrides
// a server parameter.
func StartPostgres(t testing.TB, settings ...string) *Postgres {
	t.Helper()
	// The user postgres cannot enter the directories of t.TempDir.
	dir, err := os.MkdirTemp("", "waybill-postgres-") //nolint:usetesting // see above
	must(t, err)
	t.Cleanup(func() { must(t, os.RemoveAll(dir)) })
	p := &Postgres{Address: porttest.Address(t), t: t, bin: postgresPrograms(t), dir: dir, settings: settings}
	if os.Geteuid() == 0 { // PostgreSQL refuses to run as root
		account, err := user.Lookup("postgres")
		if err != nil {
			account, err = user.Lookup("nobody")
		}
		must(t, err)
		uid, _ := strconv.Atoi(account.Uid)
		gid, _ := strconv.Atoi(account.Gid)
		p.owner = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
		must(t, os.Chown(dir, uid, gid))
	}
	must(t, os.WriteFile(filepath.Join(dir, "password"), []byte(PostgresPassword), 0o644))
	initdb := p.command("initdb", "-D", "data", "--username=postgres", "--pwfile=password", "--auth=scram-sha-256", "--encoding=UTF8", "--locale=C", "--no-sync")
	must(t, runAll(initdb))
	p.Start()
	return p
}

// postgresPrograms returns the directory of initdb and postgres.
func postgresPrograms(t testing.TB) string {
	t.Helper()
	if path, err := exec.LookPath("initdb"); err == nil {
		path, err = filepath.EvalSymlinks(path)
		must(t, err)
		return filepath.Dir(path)
	}
	const pattern = "/usr/lib/postgresql/*/bin/initdb"
	found, _ := filepath.Glob(pattern)
	if len(found) == 0 {
		err := aptInstall("-o", "DPkg::Lock::Timeout=600", "postgresql")
		if found, _ = filepath.Glob(pattern); len(found) == 0 {
			t.Fatalf("failed to install PostgreSQL, which this test needs; install it yourself and put initdb in PATH: %v", err)
		}
	}
	return filepath.Dir(found[len(found)-1])
}

func (p *Postgres) command(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(p.bin, program), args...)
	cmd.Dir, cmd.SysProcAttr = p.dir, &syscall.SysProcAttr{Credential: p.owner}
	return cmd
}

var postgresReady = regexp.MustCompile("ready to accept connections")

// Start starts the stopped server and waits until it accepts connections. Unless it has the setting fsync=on,
// it does not sync its files, because the tests never crash the machine.
func (p *Postgres) Start() {
	p.t.Helper()
	port := p.Address[len("127.0.0.1:"):]
	cmd := p.command("postgres", "-D", "data", "-h", "127.0.0.1", "-p", port, "-F", "-c", "unix_socket_directories=", "-c", "max_connections=200")
	for _, setting := range p.settings {
		cmd.Args = append(cmd.Args, "-c", setting)
	}
	p.process = spawn(p.t, "postgres", cmd, nil)
	p.t.Cleanup(p.Crash)
	p.process.AwaitOutput(postgresReady)
}

// Crash ends the server without a checkpoint. Unlike SIGKILL, that also ends its sessions and frees its shared memory.
func (p *Postgres) Crash() {
	p.process.signal(syscall.SIGQUIT)
	<-p.process.done
}

// URL returns the superuser's URL for a database.
func (p *Postgres) URL(database string) string {
	return "postgres://postgres:" + PostgresPassword + "@" + p.Address + "/" + database
}
