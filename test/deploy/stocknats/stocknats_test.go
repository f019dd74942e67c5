//go:build integration

// Package stocknats_test runs the separate service programs and the CLI against a NATS server that
// is configured only by a standard configuration file.
package stocknats_test

import (
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nkeys"

	"github.com/waybill-mq/waybill/internal/security/certs/certstest"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// login is a way to connect to NATS.
type login struct {
	config string   // the server's settings
	flags  []string // the flags that satisfy them
	// wrong are flags that the server refuses, and refusal is part of the resulting error.
	wrong   []string
	refusal string
}

func TestStockNATS_RoundTripWithEachLogin(t *testing.T) {
	t.Parallel()
	for name, newLogin := range map[string]func(*testing.T) login{"creds": credsLogin, "nkey": nkeyLogin, "mTLS": mutualTLSLogin, "TLS first and password": passwordLogin} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newLogin(t)
			url := startNATS(t, l.config)
			cli := (&harness.Mesh{URL: url}).For(t)
			checkRefusal(t, cli, l)
			gateway := startServices(t, append([]string{"--nats", url}, l.flags...))
			// The user that the key file of nkeyLogin names needs a record to register a worker.
			if got := cli.Run(append([]string{"user", "add", "service", "--role", "admin", "--external", "--dir", t.TempDir()}, l.flags...)...); got.Code != 0 {
				t.Fatalf("user add: got %+v, want exit code 0", got)
			}
			for _, c := range [][2]string{{"pub queue run parse hello", ""}, {"work run/parse --count 1", "hello"}, {"mesh reconcile", ""}} {
				if got := cli.Run(append(strings.Fields(c[0]), l.flags...)...); got.Code != 0 || !strings.Contains(got.Stdout, c[1]) {
					t.Fatalf("%s: got %+v, want exit code 0 and output %q", c[0], got, c[1])
				}
			}
			checkDiagnostic(t, gateway)
		})
	}
}

const maxBytesAccount = `accounts { MESH { jetstream { max_file: 256MB, max_bytes_required: true }, users: [{user: mesh, password: mesh}] } }
no_auth_user: mesh`

func TestStockNATS_BackupAndRestoreKeepEveryKindOfState(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "backup")
	run := func(url string, steps ...[2]string) {
		t.Helper()
		for _, c := range steps {
			if got := (&harness.Mesh{URL: url}).For(t).Run(strings.Fields(c[0])...); got.Code != 0 || !strings.Contains(got.Stdout, c[1]) {
				t.Fatalf("%s: got %+v, want exit code 0 and output %q", c[0], got, c[1])
			}
		}
	}
	awaitTransferred := func(url string) {
		t.Helper()
		for _, c := range [][2]string{{"message delayed ls", "run/later"}, {"dlq ls", "run/dead"}} {
			harness.Await(t, c[0], func() bool {
				return strings.Contains((&harness.Mesh{URL: url}).For(t).Run(strings.Fields(c[0])...).Stdout, c[1])
			})
		}
	}
	source, target := startNATS(t, ""), startNATS(t, maxBytesAccount)
	startServices(t, []string{"--nats", source})
	run(source, [][2]string{
		{"pub queue run/ready hello"}, {"pub queue run/later hello --delay 1h"}, {"pub queue run/dead hello"},
		{"work run/dead --exec false --max-retries 1 --count 1"}, {"execution close finished --force"},
		{"queue define mails --queue-concurrency 4"}, {"webhook add hook http://127.0.0.1:9/ --topic unused"},
	}...)
	awaitTransferred(source) // a worker exits before its outcome is committed
	run(source, [2]string{"backup " + file})
	run(target, [2]string{"restore --resume " + file})
	startServices(t, []string{"--nats", target})
	awaitTransferred(target)
	run(target, [][2]string{
		{"work run/ready --count 1", "hello"}, {"execution ls", "finished"}, {"queue show mails", "mails"}, {"webhook ls", "hook"}, {"mesh reconcile"},
	}...)
}

func TestStockNATS_AccountRequiresMaxBytes(t *testing.T) {
	t.Parallel()
	url := startNATS(t, maxBytesAccount)
	cli := (&harness.Mesh{URL: url}).For(t)
	checkDiagnostic(t, startServices(t, []string{"--nats", url}))
	for _, c := range [][2]string{{"pub queue run parse hello", ""}, {"work run/parse --count 1", "hello"}, {"mesh reconcile", ""}, {"mesh audit", ""}} {
		if got := cli.Run(strings.Fields(c[0])...); got.Code != 0 || !strings.Contains(got.Stdout, c[1]) {
			t.Fatalf("%s: got %+v, want exit code 0 and output %q", c[0], got, c[1])
		}
	}
}

// checkRefusal checks that a service and the CLI explain a refused login and do not retry it.
func checkRefusal(t *testing.T, cli *harness.Mesh, l login) {
	t.Helper()
	router := harness.Service(t, "router", append([]string{"--nats", cli.URL, "--wait", "1h"}, l.wrong...)...)
	if code := router.Exit(harness.Timeout); code != 1 || !strings.Contains(router.Output(), l.refusal) {
		t.Errorf("router: got exit code %d and %q, want 1 and %q", code, router.Output(), l.refusal)
	}
	for _, command := range []string{"mesh stats", "pub queue run parse refused"} {
		if got := cli.Run(append(strings.Fields(command), l.wrong...)...); got.Code != 3 || !strings.Contains(got.Stderr, l.refusal) {
			t.Errorf("%s: got %+v, want exit code 3 and %q", command, got, l.refusal)
		}
	}
}

// startServices starts every service, waits until --check reports it ready, and returns the
// gateway's URL.
func startServices(t *testing.T, flags []string) string {
	t.Helper()
	running := map[string]*harness.Process{}
	for _, service := range harness.Services {
		args := slices.Concat(flags, []string{"--wait", "1m"})
		if service == "gateway" {
			args = append(args, "--http", "127.0.0.1:0", "--insecure") // the mesh has no users for --auth
		}
		running[service] = harness.Service(t, service, args...)
	}
	for _, service := range harness.Services {
		running[service].AwaitOutput(regexp.MustCompile(`msg=serving`))
		harness.Await(t, service+" is ready", func() bool {
			return harness.Service(t, service, append([]string{"--check"}, flags...)...).Exit(harness.Timeout) == 0
		})
	}
	return running["gateway"].AwaitOutput(regexp.MustCompile(`http://[0-9.]+:\d+`))[0]
}

// checkDiagnostic runs the gateway's diagnostic, which opens a connection of its own with the SDK.
func checkDiagnostic(t *testing.T, gateway string) {
	t.Helper()
	request := must(http.NewRequestWithContext(t.Context(), http.MethodPost, gateway+"/api/v1/system/mq-diagnostic", http.NoBody))
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	if body := must(io.ReadAll(response.Body)); response.StatusCode != http.StatusOK {
		t.Errorf("diagnostic: got %s %s, want success", response.Status, body)
	}
}

func startNATS(t *testing.T, config string) string {
	t.Helper()
	config = fmt.Sprintf("listen: \"127.0.0.1:-1\"\nmax_payload: 8MB\njetstream { store_dir: %q }\n%s\n", t.TempDir(), config)
	o := must(server.ProcessConfigFile(certstest.WriteFile(t, []byte(config))))
	o.NoSigs, o.NoLog = true, true
	o.TLSTimeout, o.AuthTimeout = harness.Timeout.Seconds(), harness.Timeout.Seconds()
	s := must(server.NewServer(o))
	s.Start()
	t.Cleanup(func() {
		s.Shutdown()
		s.WaitForShutdown()
	})
	if !s.ReadyForConnections(harness.Timeout) {
		t.Fatal("the NATS server did not start")
	}
	return "nats://" + s.Addr().String()
}

// credsLogin uses operator mode, with a system account and one account for the mesh.
func credsLogin(t *testing.T) login {
	operator, system, account := must(nkeys.CreateOperator()), must(nkeys.CreateAccount()), must(nkeys.CreateAccount())
	systemClaims, accountClaims := jwt.NewAccountClaims(must(system.PublicKey())), jwt.NewAccountClaims(must(account.PublicKey()))
	accountClaims.Limits.JetStreamLimits = jwt.JetStreamLimits{MemoryStorage: jwt.NoLimit, DiskStorage: jwt.NoLimit, Streams: jwt.NoLimit, Consumer: jwt.NoLimit}
	creds := func(lifetime time.Duration) []string {
		user := must(nkeys.CreateUser())
		claims := jwt.NewUserClaims(must(user.PublicKey()))
		claims.Expires = time.Now().Add(lifetime).Unix()
		return []string{"--creds", certstest.WriteFile(t, must(jwt.FormatUserConfig(must(claims.Encode(account)), must(user.Seed()))))}
	}
	return login{
		config: fmt.Sprintf("operator: %q\nsystem_account: %s\nresolver: MEMORY\nresolver_preload { %[2]s: %q, %s: %q }",
			must(jwt.NewOperatorClaims(must(operator.PublicKey())).Encode(operator)),
			systemClaims.Subject, must(systemClaims.Encode(operator)), accountClaims.Subject, must(accountClaims.Encode(operator))),
		flags: creds(time.Hour), wrong: creds(-time.Hour), refusal: "have expired",
	}
}

// nkeyLogin uses a key file that names a Waybill user. The CLI acts as that user; the services must
// not.
func nkeyLogin(t *testing.T) login {
	user := must(nkeys.CreateUser())
	return login{
		config: fmt.Sprintf("authorization { users: [{nkey: %s}] }", must(user.PublicKey())),
		flags:  []string{"--nkey", certstest.WriteFile(t, natsauth.FormatKey("service", must(user.Seed())))},
		wrong:  []string{"--nkey", certstest.WriteFile(t, must(must(nkeys.CreateUser()).Seed()))}, refusal: "check that they are correct",
	}
}

func mutualTLSLogin(t *testing.T) login {
	ca := certstest.NewAuthority(t)
	serverCert, serverKey := ca.Issue(t, time.Hour)
	cert, key := ca.Issue(t, time.Hour)
	return login{
		config: fmt.Sprintf("tls { cert_file: %q, key_file: %q, ca_file: %q, verify: true }", serverCert, serverKey, ca.File),
		flags:  []string{"--tlsca", ca.File, "--tlscert", cert, "--tlskey", key},
		wrong:  []string{"--tlsca", ca.File}, refusal: "requires a client certificate",
	}
}

func passwordLogin(t *testing.T) login {
	ca := certstest.NewAuthority(t)
	cert, key := ca.Issue(t, time.Hour)
	untrusting := []string{"--tlsfirst", "--user", "mesh", "--password-file", certstest.WriteFile(t, []byte("S3cret\n"))}
	return login{
		config: fmt.Sprintf("tls { cert_file: %q, key_file: %q, handshake_first: true }\nauthorization { user: mesh, password: S3cret }", cert, key),
		flags:  append([]string{"--tlsca", ca.File}, untrusting...),
		wrong:  untrusting, refusal: "is not trusted",
	}
}

// must returns value, or panics if a step of the test's setup failed.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
