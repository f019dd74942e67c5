package natsauth

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"
)

// NATS reports every refused login as "Authorization Violation". To learn the cause, a client logs
// in again with the same nkey and one of these values as its token. Waybill's embedded server
// accepts that login, without any permission, only if the key is in the named state.
const (
	StatusRevoked = "waybill-status:revoked"
	StatusExpired = "waybill-status:expired"
	// StatusConnectionLimit is the state of a valid key whose user may open no further connection.
	StatusConnectionLimit = "waybill-status:connection-limit"
)

// userComment starts the first line of a key file that Waybill issued. The user's name follows.
const userComment = "# waybill-user:"

// FormatKey returns the contents of a Waybill user's key file: a comment that names the user, and
// the nkey seed. Other NATS clients accept it as a seed file.
func FormatKey(user string, seed []byte) []byte {
	return fmt.Appendf(nil, "%s %s\n%s\n", userComment, user, seed)
}

// MeshUser returns the Waybill user that the first non-blank line of the NKey file names. It returns
// "" if NKey is not set or names no user, and INVALID_ARGS if the file is unreadable.
func (o Options) MeshUser() (string, error) {
	if o.NKey == "" {
		return "", nil
	}
	contents, err := readFile("--nkey", o.NKey)
	if err != nil {
		return "", err
	}
	line, _, _ := strings.Cut(strings.TrimSpace(string(contents)), "\n")
	if user, ok := strings.CutPrefix(line, userComment); ok {
		return strings.TrimSpace(user), nil
	}
	return "", nil
}

// nkeyOption returns the option to log in with a seed file. The seed stays in memory: nats.go fixes
// the public key at the first connect, so a signature by a replaced file would never match it.
func nkeyOption(path string) (nats.Option, error) {
	contents, err := readFile("--nkey", path)
	if err != nil {
		return nil, err
	}
	pair, err := nkeys.ParseDecoratedUserNKey(bytes.ReplaceAll(contents, []byte("\r"), nil))
	if err != nil {
		return nil, invalidf("the --nkey file %q contains no valid user seed (a line that starts with SU): %v", path, err)
	}
	public, err := pair.PublicKey()
	return nats.Nkey(public, pair.Sign), err
}

// readCredsExpiry returns when the user JWT in a credentials file expires, or the zero time if it
// never does. It returns INVALID_ARGS if the file is malformed. The server verifies the signature.
func readCredsExpiry(path string) (time.Time, error) {
	contents, err := readFile("--creds", path)
	if err != nil {
		return time.Time{}, err
	}
	malformed := invalidf("the --creds file %q must contain a user JWT and a seed; for a file with only a seed, use --nkey", path)
	jwt, jwtErr := nkeys.ParseDecoratedJWT(contents)
	_, seedErr := nkeys.ParseDecoratedUserNKey(contents)
	parts := strings.Split(jwt, ".")
	if jwtErr != nil || seedErr != nil || len(parts) != 3 {
		return time.Time{}, malformed
	}
	var claims struct {
		Expires int64 `json:"exp"`
	}
	if payload, err := base64.RawURLEncoding.DecodeString(parts[1]); err != nil || json.Unmarshal(payload, &claims) != nil {
		return time.Time{}, malformed
	}
	if claims.Expires == 0 {
		return time.Time{}, nil
	}
	return time.Unix(claims.Expires, 0), nil
}
