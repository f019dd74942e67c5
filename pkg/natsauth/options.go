// Package natsauth defines the login and TLS options for NATS that the services, the CLI and the
// SDK share, and explains why a login or TLS handshake failed.
package natsauth

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// Options selects how to log in to NATS and how to use TLS. The zero value uses no credentials, and
// TLS with the system's root certificates if the server or the URL requires it. At most one of
// Creds, NKey, User and TokenFile may be set. CA, Cert and TLSFirst each make TLS mandatory.
//
// NKey is read once. All other files are read again at each reconnect, so they can be replaced
// without a restart.
//
// The struct tags define command-line flags for github.com/alecthomas/kong.
type Options struct {
	Creds        string `name:"creds" env:"NATS_CREDS" placeholder:"FILE" help:"Log in to NATS with a credentials file (user JWT and seed)."`
	NKey         string `name:"nkey" env:"NATS_NKEY" placeholder:"FILE" help:"Log in to NATS with an nkey seed file, such as a Waybill user's NAME.nk."`
	User         string `name:"user" env:"NATS_USER" placeholder:"NAME" help:"Log in to NATS with this user name and --password-file."`
	PasswordFile string `name:"password-file" env:"NATS_PASSWORD_FILE" placeholder:"FILE" help:"File that contains the NATS password of --user."`
	TokenFile    string `name:"token-file" env:"NATS_TOKEN_FILE" placeholder:"FILE" help:"Log in to NATS with the token in this file."`
	CA           string `name:"tlsca" env:"NATS_CA" placeholder:"FILE" help:"Require TLS and verify the NATS server with these PEM certificates instead of the system's."`
	Cert         string `name:"tlscert" env:"NATS_CERT" placeholder:"FILE" help:"Require TLS and present this PEM client certificate to NATS."`
	Key          string `name:"tlskey" env:"NATS_KEY" placeholder:"FILE" help:"PEM private key of --tlscert."`
	TLSFirst     bool   `name:"tlsfirst" env:"NATS_TLS_FIRST" help:"Start TLS before the NATS greeting, for a server with handshake_first."`
}

// EnvNames returns the names of the environment variables that FromEnv reads.
func EnvNames() []string {
	var names []string
	for field := range reflect.TypeFor[Options]().Fields() {
		names = append(names, field.Tag.Get("env"))
	}
	return names
}

// FromEnv returns the options that the environment variables in the env tags of Options select. It
// returns INVALID_ARGS if they conflict, are incomplete or contain a control character. It reads no file.
func FromEnv() (Options, error) {
	if err := typed.CheckEnv(EnvNames()...); err != nil {
		return Options{}, invalidf("%v", err)
	}
	o := Options{
		Creds: os.Getenv("NATS_CREDS"), NKey: os.Getenv("NATS_NKEY"), User: os.Getenv("NATS_USER"),
		PasswordFile: os.Getenv("NATS_PASSWORD_FILE"), TokenFile: os.Getenv("NATS_TOKEN_FILE"),
		CA: os.Getenv("NATS_CA"), Cert: os.Getenv("NATS_CERT"), Key: os.Getenv("NATS_KEY"),
	}
	first := cmp.Or(os.Getenv("NATS_TLS_FIRST"), "false")
	var err error
	if o.TLSFirst, err = typed.ParseBool(first); err != nil {
		return Options{}, invalidf("invalid NATS_TLS_FIRST %q: must be true or false", first)
	}
	if err := o.checkCombination(); err != nil {
		return Options{}, err
	}
	return o, nil
}

// NATS returns the login and TLS options for nats.Connect. It returns INVALID_ARGS if the options
// conflict or are incomplete, or if a file is unreadable or malformed. If o has a login method,
// nats.Connect returns INVALID_ARGS for a URL that also contains credentials.
func (o Options) NATS() ([]nats.Option, error) {
	if err := o.checkCombination(); err != nil {
		return nil, err
	}
	opts, err := o.tlsOptions()
	if err != nil || len(o.loginFlags()) == 0 {
		return opts, err
	}
	login, err := o.loginOption()
	if err != nil {
		return nil, err
	}
	return append(opts, login, o.refuseURLCredentials), nil
}

// loginFlags returns the flags of the selected login methods.
func (o Options) loginFlags() []string {
	var flags []string
	for _, method := range [][2]string{
		{o.Creds, "--creds (NATS_CREDS)"},
		{o.NKey, "--nkey (NATS_NKEY)"},
		{o.User, "--user (NATS_USER)"},
		{o.TokenFile, "--token-file (NATS_TOKEN_FILE)"},
	} {
		if method[0] != "" {
			flags = append(flags, method[1])
		}
	}
	return flags
}

func (o Options) checkCombination() error {
	switch flags := o.loginFlags(); {
	case len(flags) > 1:
		return invalidf("%s are different ways to log in to NATS: set only one", strings.Join(flags, " and "))
	case (o.User == "") != (o.PasswordFile == ""):
		return invalidf("--user (NATS_USER) and --password-file (NATS_PASSWORD_FILE) must be set together")
	case (o.Cert == "") != (o.Key == ""):
		return invalidf("--tlscert (NATS_CERT) and --tlskey (NATS_KEY) must be set together")
	}
	return nil
}

// refuseURLCredentials is a nats.Option. Without it, credentials in a URL would silently take
// precedence over the selected login method.
func (o Options) refuseURLCredentials(connect *nats.Options) error {
	if slices.ContainsFunc(connect.Servers, hasCredentials) {
		return invalidf("the NATS URL contains credentials, and %s is set too: use only one", o.loginFlags()[0])
	}
	return nil
}

func hasCredentials(url string) bool { return strings.Contains(url, "@") }

func (o Options) tlsOptions() ([]nats.Option, error) {
	var opts []nats.Option
	var roots nats.RootCAsHandler
	var certificate nats.TLSCertHandler
	if o.CA != "" {
		roots = o.readRoots
		if _, err := roots(); err != nil {
			return nil, err
		}
	}
	if o.Cert != "" {
		certificate = o.readCertificate
		if _, err := certificate(); err != nil {
			return nil, err
		}
	}
	if roots != nil || certificate != nil {
		opts = append(opts, nats.ClientTLSConfig(certificate, roots))
	}
	if o.TLSFirst {
		opts = append(opts, nats.TLSHandshakeFirst())
	}
	return opts, nil
}

func (o Options) readRoots() (*x509.CertPool, error) {
	certificates, err := readFile("--tlsca", o.CA)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(certificates) {
		return nil, invalidf("the --tlsca file %q contains no PEM certificate", o.CA)
	}
	return roots, nil
}

func (o Options) readCertificate() (tls.Certificate, error) {
	chain, chainErr := typed.ReadFile(o.Cert)
	key, keyErr := typed.ReadFile(o.Key)
	certificate, err := tls.X509KeyPair(chain, key)
	if err := cmp.Or(chainErr, keyErr, err); err != nil {
		return certificate, invalidf("failed to load --tlscert %q with --tlskey %q: %v", o.Cert, o.Key, err)
	}
	return certificate, nil
}

func (o Options) loginOption() (nats.Option, error) {
	switch {
	case o.Creds != "":
		_, err := readCredsExpiry(o.Creds)
		return nats.UserCredentials(o.Creds), err
	case o.NKey != "":
		return nkeyOption(o.NKey)
	case o.User != "":
		password, err := secretReader("--password-file", o.PasswordFile)
		return nats.UserInfoHandler(func() (string, string) { return o.User, password() }), err
	default:
		token, err := secretReader("--token-file", o.TokenFile)
		return nats.TokenHandler(token), err
	}
}

// secretReader returns a function that returns the current contents of a file, without the line
// breaks around them. If the file becomes unreadable or empty, it returns the previous contents.
func secretReader(flag, path string) (func() string, error) {
	var latest atomic.Pointer[string]
	load := func() error {
		contents, err := readFile(flag, path)
		if err == nil {
			latest.Store(new(typed.TrimSecret(string(contents))))
		}
		return err
	}
	return func() string {
		_ = load() // a login with the previous secret reports its own error
		return *latest.Load()
	}, load()
}

// readFile returns the contents of the file that flag names, or INVALID_ARGS if it is unreadable or
// empty.
func readFile(flag, path string) ([]byte, error) {
	contents, err := typed.ReadFile(path)
	if err != nil {
		return nil, invalidf("failed to read the %s file: %v", flag, err)
	}
	if len(bytes.TrimSpace(contents)) == 0 {
		return nil, invalidf("the %s file %q is empty", flag, path)
	}
	return contents, nil
}

func invalidf(format string, args ...any) error {
	return protocol.Errorf(protocol.CodeInvalidArgs, format, args...)
}
