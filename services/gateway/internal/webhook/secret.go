package webhook

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Limits of a secret file.
const (
	maxSecretName  = 128     // bytes
	maxSecretFile  = 4 << 10 // bytes
	maxSecretLines = 4
)

// secretFiles is the path of this gateway's secrets directory, or empty if it has none. A file
// contains one secret per line, and calls are signed with all of them, which allows rotation. The
// file is read for every call, so changes take effect immediately.
type secretFiles string

// keys returns the keys in a secret file. It returns INVALID_ARGS if the file is missing or
// invalid. Errors never include the file's contents.
func (dir secretFiles) keys(name string) ([]signingKey, error) {
	if dir == "" {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "this gateway has no secrets directory: start it with --webhook-secrets DIR, or omit secret_file to store the secret in the mesh")
	}
	text, err := readSecrets(filepath.Join(string(dir), name))
	if errors.Is(err, errTooLarge) {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "secret file %s is larger than %d bytes: keep only the secrets in it, one per line", name, maxSecretFile)
	}
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "failed to read secret file %s (%v): add it to the --webhook-secrets directory of every gateway", name, err)
	}
	var keys []signingKey
	for line := range strings.Lines(text) {
		secret := strings.TrimSpace(line)
		if secret == "" {
			continue
		}
		if _, err := secretKey(secret); err != nil || len(keys) == maxSecretLines {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid secret file %s: must have 1 to %d lines, each %s followed by %d to %d bytes in base64", name, maxSecretLines, secretPrefix, minSecretBytes, maxSecretBytes)
		}
		keys = append(keys, signingKey{Secret: secret})
	}
	if len(keys) == 0 {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "secret file %s is empty: add a secret", name)
	}
	return keys, nil
}

var errTooLarge = errors.New("file is too large")

// readSecrets returns the contents of a file, or errTooLarge if it exceeds maxSecretFile.
func readSecrets(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", withoutPath(err)
	}
	defer f.Close() //nolint:errcheck // read-only file
	text, err := io.ReadAll(io.LimitReader(f, maxSecretFile+1))
	if len(text) > maxSecretFile {
		return "", errTooLarge
	}
	return string(text), withoutPath(err)
}

// withoutPath strips the file path from err, so that clients do not see the gateway's directories.
func withoutPath(err error) error {
	if e, ok := errors.AsType[*os.PathError](err); ok {
		return e.Err
	}
	return err
}

// checkSecretFile rejects names that could escape the secrets directory.
func checkSecretFile(name string) error {
	plain := func(r rune) bool {
		return r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || strings.ContainsRune("._-", r)
	}
	if len(name) > maxSecretName || strings.HasPrefix(name, ".") || strings.ContainsFunc(name, func(r rune) bool { return !plain(r) }) {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid secret_file %.64q: must be a file name, not a path, of A-Z a-z 0-9 . _ -, without a leading dot and of at most %d bytes", name, maxSecretName)
	}
	return nil
}

// keysOf returns a webhook's signing keys.
func (dir secretFiles) keysOf(d *record) ([]signingKey, error) {
	if d.SecretFile == "" {
		return d.Keys, nil
	}
	return dir.keys(d.SecretFile)
}
