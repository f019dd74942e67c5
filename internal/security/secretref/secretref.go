// Package secretref resolves references to secrets that are kept outside the mesh.
//
// The reference {file:NAME} stands for a file in a secrets directory, and {env:NAME} for an
// environment variable. The mesh stores the reference, and the process that needs the secret
// resolves it. The syntax has no dollar sign, so that shells and Compose files leave it alone.
package secretref

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/redact"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

// MaxBytes is the maximum size of a referenced secret.
const MaxBytes = 16 << 10

// candidate matches references, including malformed ones, which must not be taken for secrets.
var candidate = regexp.MustCompile(`\$?\{(file|env):[^}]*\}?`)

// Contains reports whether text contains a reference, valid or not.
func Contains(text string) bool { return candidate.MatchString(text) }

// Check returns INVALID_ARGS unless text is exactly one valid reference. The error does not quote
// text, which may be a secret.
func Check(text string) error {
	if redact.IsReference(text) {
		return nil
	}
	return protocol.Errorf(protocol.CodeInvalidArgs,
		"invalid secret reference: must be {file:NAME} or {env:NAME}, without a dollar sign; NAME is not a path, has 1 to 128 characters of A-Z a-z 0-9 . _ - and does not start with a dot")
}

// Replace replaces each reference in text with the result of value. It returns the first error of
// Check or value.
func Replace(text string, value func(reference string) (string, error)) (string, error) {
	var err error
	text = candidate.ReplaceAllStringFunc(text, func(reference string) (replacement string) {
		if err == nil {
			err = Check(reference)
		}
		if err == nil {
			replacement, err = value(reference)
		}
		return replacement
	})
	if err != nil {
		return "", err
	}
	return text, nil
}

// Resolver resolves references within one directory and one prefix of environment variables, so
// that the author of a reference cannot read anything else. Webhooks and brokers have separate
// resolvers, because different roles configure them and one process may use both.
type Resolver struct {
	dir, envPrefix string
	flag, service  string // for error messages
}

// ForWebhooks returns the resolver for webhook secrets. It reads the files in dir, unless dir is
// empty, and the variables that start with WAYBILL_WEBHOOK_SECRET_.
func ForWebhooks(dir string) Resolver {
	return Resolver{dir: dir, envPrefix: "WAYBILL_WEBHOOK_SECRET_", flag: "--webhook-secrets", service: "gateway"}
}

// ForBrokers returns the resolver for broker secrets. It reads the files in dir, unless dir is
// empty, and the variables that start with WAYBILL_BROKER_SECRET_.
func ForBrokers(dir string) Resolver {
	return Resolver{dir: dir, envPrefix: "WAYBILL_BROKER_SECRET_", flag: "--broker-secrets", service: "router"}
}

// ForRelay returns the resolver for the database password of a relay. It reads the files in dir, unless
// dir is empty, and the variables that start with WAYBILL_RELAY_SECRET_.
func ForRelay(dir string) Resolver {
	return Resolver{dir: dir, envPrefix: "WAYBILL_RELAY_SECRET_", flag: "--database-secrets", service: "relay"}
}

// Resolve returns the current value of a reference, trimmed by typed.TrimSecret. It returns
// INVALID_ARGS if the reference is invalid or its value is missing, empty or larger than MaxBytes.
// Errors include neither the value nor the directory.
func (r Resolver) Resolve(reference string) (string, error) {
	if err := Check(reference); err != nil {
		return "", err
	}
	kind, name, _ := strings.Cut(strings.Trim(reference, "{}"), ":")
	read := r.readFile
	if kind == "env" {
		read = r.readEnv
	}
	value, problem := read(name)
	secret := typed.TrimSecret(value)
	switch {
	case problem != "":
		return "", protocol.Errorf(protocol.CodeInvalidArgs, "cannot resolve %s: %s", reference, problem)
	case len(value) > MaxBytes:
		return "", protocol.Errorf(protocol.CodeInvalidArgs, "cannot resolve %s: its value is larger than %d bytes", reference, MaxBytes)
	case strings.TrimSpace(secret) == "":
		return "", protocol.Errorf(protocol.CodeInvalidArgs, "cannot resolve %s: its value is empty", reference)
	}
	return secret, nil
}

func (r Resolver) readEnv(name string) (value, problem string) {
	if r.envPrefix == "" || !strings.HasPrefix(name, r.envPrefix) {
		return "", "the name of the variable must start with " + r.envPrefix
	}
	value, isSet := os.LookupEnv(name)
	if !isSet {
		return "", "the variable is not set; set it for every " + r.service
	}
	return value, ""
}

func (r Resolver) readFile(name string) (value, problem string) {
	if r.dir == "" {
		return "", "the " + r.service + " has no secrets directory; start it with " + r.flag + " DIR"
	}
	data, err := readLimited(filepath.Join(r.dir, name))
	if e, ok := errors.AsType[*os.PathError](err); ok {
		err = e.Err // clients must not see the directory
	}
	if err != nil {
		return "", err.Error() + "; add the file to the " + r.flag + " directory of every " + r.service
	}
	return string(data), ""
}

// readLimited returns up to MaxBytes+1 bytes of a file.
func readLimited(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close() //nolint:errcheck // read-only file
	return io.ReadAll(io.LimitReader(f, MaxBytes+1))
}
