package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/cmd/waybill/setup"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// credentialFiles holds the paths of a user's secrets. The files are the only copy, so they are
// written before the mesh accepts the credential, and deleted only if it certainly has not.
type credentialFiles struct {
	Key   string `json:"key_file,omitempty"` // empty if an external NATS server authenticates the user
	Token string `json:"token_file"`

	user string
}

func newCredentialFiles(dir, user string, withKey bool) credentialFiles {
	f := credentialFiles{Token: filepath.Join(dir, user+".token"), user: user}
	if withKey {
		f.Key = filepath.Join(dir, user+".nk")
	}
	return f
}

func (f credentialFiles) paths() []string {
	if f.Key == "" {
		return []string{f.Token}
	}
	return []string{f.Key, f.Token}
}

// sendCredential sends the public part of a new credential to the mesh and returns the updated user.
type sendCredential func(wire.Credential) (wire.User, error)

// issue generates secrets, writes them to new files and calls send. A lifetime of 0 means that they
// never expire. It returns CONFLICT if a file exists.
func (f credentialFiles) issue(lifetime time.Duration, send sendCredential) (wire.User, error) {
	credential, contents, err := f.generate(lifetime)
	if err != nil {
		return wire.User{}, err
	}
	paths := f.paths()
	for i, path := range paths {
		if err := createSecretFile(path, contents[path]); err != nil {
			return wire.User{}, errors.Join(err, removeFiles(paths[:i]))
		}
	}
	u, err := send(credential)
	switch {
	case err == nil:
		return u, nil
	case isRejection(err):
		return u, errors.Join(err, removeFiles(paths))
	default:
		return u, fmt.Errorf("%w\n  the mesh may have accepted the new credentials, so they are kept in %s; use them if they work, and otherwise delete them and try again",
			err, strings.Join(paths, " and "))
	}
}

// replace is like issue, but replaces existing files once the mesh has accepted the new secrets.
// Until then the new files have the suffix .new. The previous files get the suffix .old, because
// they may belong to a user of another mesh.
func (f credentialFiles) replace(lifetime time.Duration, send sendCredential) (wire.User, error) {
	const newSuffix = ".new"
	staged := f
	staged.Token += newSuffix
	if f.Key != "" {
		staged.Key += newSuffix
	}
	u, err := staged.issue(lifetime, send)
	if err != nil {
		return u, err
	}
	for _, path := range f.paths() {
		if err = os.Rename(path, path+".old"); err == nil || errors.Is(err, fs.ErrNotExist) {
			err = os.Rename(path+newSuffix, path)
		}
		if err != nil {
			return u, fmt.Errorf("the credentials were rotated, but not all files were replaced: %w; rename the files that end in %s yourself", err, newSuffix)
		}
	}
	return u, nil
}

// generate returns the public part of a new credential, and the contents of its files by path.
func (f credentialFiles) generate(lifetime time.Duration) (wire.Credential, map[string][]byte, error) {
	token := users.NewToken()
	c, contents := wire.Credential{TokenHash: users.HashToken(token)}, map[string][]byte{f.Token: []byte(token + "\n")}
	if lifetime > 0 {
		c.Expires = time.Now().Add(lifetime).UTC()
	}
	if f.Key == "" {
		return c, contents, nil
	}
	user, keyFile, err := setup.NewUser(f.user, "")
	c.Key, contents[f.Key] = user.Credential.Key, keyFile
	return c, contents, err
}

// undeliveredError marks the failure of a request that no service received.
type undeliveredError struct{ error }

func (e undeliveredError) Unwrap() error { return e.error }

// isRejection reports whether err proves that a request had no effect.
func isRejection(err error) bool {
	if _, is := errors.AsType[undeliveredError](err); is {
		return true
	}
	switch protocol.CodeOf(err) {
	case protocol.CodeInvalidArgs, protocol.CodeInvalidName, protocol.CodeConflict, protocol.CodeNotFound, protocol.CodeForbidden:
		return true
	default:
		return false
	}
}

// createSecretFile writes a new file with mode 0600 and syncs it. It creates missing directories.
func createSecretFile(path string, data []byte) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return protocol.Errorf(protocol.CodeInvalidArgs, "failed to create the directory for the credentials: %v; choose another --dir", err)
	}
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return protocol.Errorf(protocol.CodeConflict, "%s already exists and may be the only copy of a credential: move it, or choose another --dir; nothing was changed", path)
	}
	if err != nil {
		return protocol.Errorf(protocol.CodeInvalidArgs, "failed to create a credential file: %v; choose another --dir", err)
	}
	_, err = file.Write(data)
	if err = errors.Join(err, file.Sync(), file.Close()); err != nil {
		return errors.Join(fmt.Errorf("failed to write %s: %w", path, err), os.Remove(path))
	}
	return nil
}

func removeFiles(paths []string) error {
	errs := make([]error, len(paths))
	for i, path := range paths {
		errs[i] = os.Remove(path)
	}
	return errors.Join(errs...)
}
