package cli

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestCredentialFiles_TimeoutKeepsOldAndNewSecrets(t *testing.T) {
	files := newCredentialFiles(t.TempDir(), "alice", true)
	hashes := map[string]string{}
	timeOut := func(path string) sendCredential {
		return func(c wire.Credential) (wire.User, error) {
			hashes[path] = c.TokenHash
			return wire.User{}, protocol.Errorf(protocol.CodeTimeout, "timed out")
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

func TestCredentialFiles_AreDeletedOnlyIfRequestWasUndelivered(t *testing.T) {
	a, nc := &app{ctx: t.Context(), flags: &globals{}}, meshtest.Connect(t, meshtest.Server(t))
	send := func(wire.Credential) (wire.User, error) {
		u, err := mesh.Call(meshtest.Context(t), nc, wire.OpUserAdd, wire.UserAddRequest{})
		return u, a.credentialError(err)
	}
	expect := func(when string, wantFiles int) {
		t.Helper()
		for _, operation := range []func(credentialFiles, time.Duration, sendCredential) (wire.User, error){credentialFiles.issue, credentialFiles.replace} {
			dir := t.TempDir()
			_, err := operation(newCredentialFiles(dir, "alice", true), 0, send)
			if protocol.CodeOf(err) != protocol.CodeUnavailable || strings.Contains(err.Error(), "may have accepted") != (wantFiles > 0) {
				t.Errorf("%s: got error %v, want UNAVAILABLE that mentions the files only if they are kept", when, err)
			}
			if got, err := os.ReadDir(dir); err != nil || len(got) != wantFiles {
				t.Errorf("%s: got files %v, %v; want %d", when, got, err, wantFiles)
			}
		}
	}
	expect("no responders", 0)
	if _, err := nc.Subscribe(wire.OpUserAdd.Subject, func(*nats.Msg) { nc.Close() }); err != nil {
		t.Fatal(err)
	}
	expect("connection closed before the reply", 2)
}
