package cli

import (
	"cmp"
	"context"
	"log/slog"
	"os"
	"os/exec"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/cmd/waybill/setup"
	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/redact"
)

// loginGroup is the help section of loginFlags.
const loginGroup = "login"

// loginFlags select the credentials and TLS settings for connections to the mesh.
type loginFlags struct {
	natsauth.Options

	MeshUser string `env:"WAYBILL_USER" help:"Waybill user that the NATS login belongs to. Set it if an external NATS server checks the login. The value local acts as no user, which requires the role service. Default: the user that the --nkey file names." placeholder:"NAME"`
}

// user returns the Waybill user that the flags select, or "" if there is none.
func (f *loginFlags) user() (string, error) {
	if f.MeshUser == protocol.LocalUser {
		return "", nil
	}
	keyUser, err := f.Options.MeshUser()
	if err != nil {
		return "", err
	}
	if keyUser != "" && f.MeshUser != "" && keyUser != f.MeshUser {
		return "", protocol.Errorf(protocol.CodeInvalidArgs, "--mesh-user (WAYBILL_USER) is %q, but the --nkey file belongs to %q: remove one of them", f.MeshUser, keyUser)
	}
	user := cmp.Or(f.MeshUser, keyUser)
	if user == "" {
		return "", nil
	}
	return user, access.ValidateName(user)
}

// checkLoginFlags rejects login and TLS flags for a command that starts its own NATS server.
// Otherwise, up --tlscert would appear to secure the listener. dataDir is the value of --data of config or restore.
func checkLoginFlags(command *kong.Context, dataDir string) error {
	if group := command.Selected().ClosestGroup(); dataDir == "" && (group == nil || group.Key != "run") {
		return nil
	}
	for _, p := range command.Path {
		if p.Flag != nil && p.Flag.Group != nil && p.Flag.Group.Key == loginGroup {
			return protocol.Errorf(protocol.CodeInvalidArgs, "--%s is for connecting to a running mesh, which this command does not do: remove the flag (to secure a mesh, see waybill init)", p.Flag.Name)
		}
	}
	return nil
}

// useOwnMesh directs requests and printed commands to a mesh without authentication that the
// command has started.
func (a *app) useOwnMesh(url string) { a.flags.NATS, a.flags.Login = url, loginFlags{} }

// connect opens a NATS connection for admin requests.
func (a *app) connect() (*nats.Conn, error) {
	if a.offline != nil {
		return mesh.Connect(a.ctx, *a.offline)
	}
	user, err := a.flags.Login.user()
	if err != nil {
		return nil, err
	}
	opts := []nats.Option{nats.Timeout(connectTimeout)}
	if user != "" {
		opts = append(opts, nats.CustomInboxPrefix(clientwire.InboxPrefix+user))
	}
	nc, err := mesh.Connect(a.ctx, mesh.ConnectOptions{
		URL: a.flags.NATS, Auth: a.flags.Login.Options, Name: "waybill-cli", Timeout: connectRetryWindow, Options: opts,
		OnError: func(nc *nats.Conn, err error) {
			if a.abortIfDenied(user, err) {
				nc.Close() // also ends cleanup requests, which ignore the canceled context
			}
		},
	})
	if err != nil {
		return nil, withStartHint(err)
	}
	return nc, nil
}

// client connects to the mesh with the Go SDK.
func (a *app) client(opts ...client.Option) (*client.Client, error) {
	user, err := a.flags.Login.user()
	if err != nil {
		return nil, err
	}
	opts = append(opts, client.Auth(a.flags.Login.Options), client.Logger(slog.New(consoleHandler{a: a})), client.User(cmp.Or(user, protocol.LocalUser)))
	ctx, cancel := context.WithTimeout(a.ctx, connectTimeout)
	defer cancel()
	return client.Connect(ctx, a.flags.NATS, opts...)
}

// abortIfDenied ends the command with FORBIDDEN if err is a NATS permission violation, and reports
// whether it is. NATS drops a denied request, so the command would otherwise wait for its timeout.
func (a *app) abortIfDenied(user string, err error) bool {
	subject, denied := natsauth.DeniedSubject(err)
	if denied {
		a.abort(deniedError(user, subject))
	}
	return denied
}

// denial returns the FORBIDDEN error with which abortIfDenied ended the command, or nil.
func (a *app) denial() error {
	if cause := context.Cause(a.ctx); protocol.CodeOf(cause) == protocol.CodeForbidden {
		return cause
	}
	return nil
}

func deniedError(user, subject string) error {
	if user == "" {
		return protocol.Errorf(protocol.CodeForbidden, "NATS denied this login the subject %s: if the login belongs to a Waybill user, set --mesh-user (WAYBILL_USER) to its name", subject)
	}
	if rest, ok := strings.CutPrefix(subject, clientwire.SubjectUser+user+"."); ok {
		if rule, ok := access.RuleFor(clientwire.Prefix + rest); ok {
			var condition string
			if !rule.PerApplication && !access.Includes(wire.RoleWorker, rule.Role) {
				condition = ", and no restriction to applications"
			}
			return protocol.Errorf(protocol.CodeForbidden, "user %s may not use %s, which requires the role %s or one that includes it%s: "+
				"an admin can check the user's role and restrictions with waybill user ls", user, rest, rule.Role, condition)
		}
	}
	if strings.HasPrefix(subject, "$JS.") {
		return protocol.Errorf(protocol.CodeForbidden, "user %s may not use JetStream directly, which requires the role service: log in with the key that the services use, such as %s", user, setup.ServiceKeyFile)
	}
	return protocol.Errorf(protocol.CodeForbidden, "user %s may not use the NATS subject %s: an admin can check the user's role and restrictions with waybill user ls", user, subject)
}

// command returns a waybill command line that the user can paste to reach the same mesh with the
// same login. It repeats the connection settings that the environment does not already supply.
func (a *app) command(rest string) string { return a.commandAs(&a.flags.Login, rest) }

// workerCommand is like command for a command that needs the role worker. The current user may be
// only a producer, so its key and name are replaced by placeholders.
func (a *app) workerCommand(rest string) string {
	login := a.flags.Login
	if login.NKey != "" {
		login.NKey = "WORKER.nk"
	}
	if login.MeshUser != "" && login.MeshUser != protocol.LocalUser {
		login.MeshUser = "WORKER"
	}
	return a.commandAs(&login, rest)
}

func (a *app) commandAs(as *loginFlags, rest string) string {
	var unset, flags []string
	login := reflect.ValueOf(*as)
	for _, field := range reflect.VisibleFields(login.Type()) {
		name, variable, value := cmp.Or(field.Tag.Get("name"), "mesh-user"), field.Tag.Get("env"), login.FieldByIndex(field.Index)
		switch inherited := os.Getenv(variable); {
		case field.Anonymous, value.Kind() == reflect.String && value.String() == inherited:
		case value.IsZero() && inherited != "":
			unset = append(unset, "-u", variable)
		case value.Kind() == reflect.String:
			flags = append(flags, "--"+name, shellQuote(value.String()))
		case value.Bool():
			flags = append(flags, "--"+name)
		}
	}
	line := command(a.flags.NATS, strings.Join(append(flags, rest), " "))
	if len(unset) > 0 {
		return "env " + strings.Join(unset, " ") + " " + line
	}
	return line
}

// command returns a waybill command line that the user can paste, including --nats if necessary.
// It has no login flags; see app.command.
func command(url, rest string) string {
	program := programName()
	const defaultURL = "nats://" + up.DefaultListen
	inherited := cmp.Or(os.Getenv("WAYBILL_NATS"), os.Getenv("NATS_URL"), defaultURL)
	// A masked URL cannot be pasted, so omit the flag if the environment supplies it.
	masked := redact.URL(url)
	if url == inherited && (url == defaultURL || masked != url) {
		return program + " " + rest
	}
	return program + " --nats " + masked + " " + rest
}

// programName returns the word that runs this program in a shell.
func programName() string {
	if _, err := exec.LookPath("waybill"); err != nil {
		return os.Args[0]
	}
	return "waybill"
}

var plainWord = regexp.MustCompile(`^[\w./:@=+,-]+$`)

// shellQuote returns text as one word of a shell command.
func shellQuote(text string) string {
	if plainWord.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}

// environWithoutLogin returns the process's environment without the variables that log in to the
// mesh, so that a handler command does not act as the worker's user by accident. The settings for
// verifying the server remain, and WAYBILL_NATS is set to natsURL unless that contains credentials.
func environWithoutLogin(natsURL string) []string {
	login := append(natsauth.EnvNames(), "WAYBILL_USER")
	return slices.DeleteFunc(append(os.Environ(), "WAYBILL_NATS="+natsURL), func(entry string) bool {
		name, value, _ := strings.Cut(entry, "=")
		if name == "WAYBILL_NATS" || name == "NATS_URL" {
			return strings.Contains(value, "@") // the URL contains credentials
		}
		return slices.Contains(login, name) && name != "NATS_CA" && name != "NATS_TLS_FIRST"
	})
}
