package cli

import (
	"os"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/users"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestCredentialFiles_TimeoutKeepsOldAndNewSecrets(t *testing.T) {
	files := newCredentialFiles(t.TempDir(), "alice", true)
	hashes := map[string]string{}
	timeOut := func(path string) sendCredential {
		return func(c protocol.Credential) (protocol.User, error) {
			hashes[path] = c.TokenHash
			return protocol.User{}, protocol.Errorf(protocol.CodeTimeout, "timed out")
		}
	}
	_, addErr := files.issue(0, timeOut(files.Token))
	_, rotateErr := files.replace(0, timeOut(files.Token+".new"))
	for path, err := range map[string]error{files.Token: addErr, files.Token + ".new": rotateErr} {
		if protocol.CodeOf(err) != protocol.CodeTimeout || !strings.Contains(err.Error(), path) {
			t.Errorf("got error %v, want TIMEOUT naming %s", err, path)
		}
		token, err := os.ReadFile(path)
		if got := users.HashToken(strings.TrimSpace(string(token))); err != nil || got != hashes[path] {
			t.Errorf("%s: got hash %s, %v, want %s", path, got, err, hashes[path])
		}
	}
	for _, path := range files.paths() {
		if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("%s: got %v, %v, want mode 0600", path, info, err)
		}
	}
}
