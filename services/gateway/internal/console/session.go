package console

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"net/http"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// A session has two halves: an HttpOnly cookie with the user's encrypted token, and the encryption key,
// which the page stores and sends in KeyHeader. Neither half is a credential alone. The mesh stores
// only the logouts. See docs/design/security.md#console-sessions.
const (
	// KeyHeader is the request header with the key of a session. Other origins can neither read the key
	// nor set the header, so it is also the CSRF token.
	KeyHeader = "Waybill-Session-Key"
	// SessionLifetime is the time after a login at which its session expires.
	SessionLifetime = 12 * time.Hour
)

// expirySize is the length of the Unix time that precedes the token in a decrypted cookie.
const expirySize = 8

// StartSession sets the cookie of a new session for a bearer token, and returns the session's key.
func StartSession(w http.ResponseWriter, token string) (key string, err error) {
	key = rand.Text()
	aead, err := sessionCipher(key)
	if err != nil {
		return "", err
	}
	plain := binary.BigEndian.AppendUint64(nil, uint64(meshtime.Now().Add(SessionLifetime).Unix()))
	sealed := aead.Seal(nil, nil, append(plain, token...), nil) //nolint:gosec // G407: the cipher generates a random nonce and requires nil here
	setCookie(w, key, base64.RawURLEncoding.EncodeToString(sealed), int(SessionLifetime.Seconds()))
	return key, nil
}

// ErrSessionEnded is the error for a request whose session is not valid.
var ErrSessionEnded error = protocol.Errorf(protocol.CodeUnauthenticated, "the console session has ended: log in again")

// ReadSession returns the request's session and its bearer token, or zero values if the request has no KeyHeader.
// It returns ErrSessionEnded if the cookie is missing, was changed or has expired. The caller must
// verify the token, and that the session was not logged out.
func ReadSession(r *http.Request) (session users.Session, token string, _ error) {
	key := r.Header.Get(KeyHeader)
	if key == "" {
		return session, "", nil
	}
	cookie, err := r.Cookie(cookieName(key))
	if err != nil {
		return session, "", ErrSessionEnded
	}
	sealed, err := base64.RawURLEncoding.DecodeString(cookie.Value)
	if err != nil {
		return session, "", ErrSessionEnded
	}
	aead, err := sessionCipher(key)
	if err != nil {
		return session, "", err
	}
	plain, err := aead.Open(nil, nil, sealed, nil)
	if err != nil || len(plain) <= expirySize {
		return session, "", ErrSessionEnded
	}
	// Any holder of a token can seal a cookie. The logout of one with a distant expiry must not end future sessions.
	now := meshtime.Now()
	expires := min(int64(binary.BigEndian.Uint64(plain)), now.Add(SessionLifetime).Unix())
	if now.Unix() >= expires {
		return session, "", ErrSessionEnded
	}
	id := sha256.Sum256([]byte("id " + key))
	return users.Session{ID: base64.RawURLEncoding.EncodeToString(id[:12]), Expires: time.Unix(expires, 0).UTC()}, string(plain[expirySize:]), nil
}

// DeleteCookie deletes the cookie of the request's session.
func DeleteCookie(w http.ResponseWriter, r *http.Request) {
	setCookie(w, r.Header.Get(KeyHeader), "", -1)
}

func setCookie(w http.ResponseWriter, key, value string, maxAge int) {
	http.SetCookie(w, &http.Cookie{
		Name: cookieName(key), Value: value, Path: "/", MaxAge: maxAge,
		HttpOnly: true, Secure: true, SameSite: http.SameSiteStrictMode,
	})
}

// cookieName differs between sessions, because browsers share cookies among the ports of a host. With
// one name, a login to one mesh would end the session with another mesh on the same host.
func cookieName(key string) string {
	sum := sha256.Sum256([]byte("name " + key))
	return fmt.Sprintf("__Host-waybill-%x", sum[:4])
}

func sessionCipher(key string) (cipher.AEAD, error) {
	sum := sha256.Sum256([]byte("cipher " + key))
	block, err := aes.NewCipher(sum[:])
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}
