package security_test

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

// socket speaks the NATS protocol without a client library, which would refuse to send these attacks.
type socket struct {
	conn  net.Conn
	input *bufio.Reader
	nonce string
}

// dialSocket completes the TLS handshake and does not log in.
func dialSocket(t *testing.T, m *secured.Mesh) *socket {
	t.Helper()
	plain, err := new(net.Dialer).DialContext(t.Context(), "tcp", strings.TrimPrefix(m.NATS(), "tls://"))
	check(t, err)
	t.Cleanup(func() { plain.Close() })
	check(t, plain.SetDeadline(time.Now().Add(meshtest.Timeout)))
	greeting, err := bufio.NewReader(plain).ReadString('\n')
	check(t, err)
	var info struct {
		Nonce string `json:"nonce"`
	}
	check(t, json.Unmarshal([]byte(strings.TrimPrefix(greeting, "INFO ")), &info))
	roots, err := loginOptions(t, m.Admin).RootCAsCB()
	check(t, err)
	secure := tls.Client(plain, &tls.Config{RootCAs: roots, ServerName: "127.0.0.1", MinVersion: tls.VersionTLS12})
	return &socket{conn: secure, input: bufio.NewReader(secure), nonce: info.Nonce}
}

func loginOptions(t *testing.T, u secured.User) (o nats.Options) {
	t.Helper()
	all, err := u.Auth.NATS()
	check(t, err)
	for _, option := range all {
		check(t, option(&o))
	}
	return o
}

// login returns a CONNECT line for u. extra holds further JSON members, each preceded by a comma.
func (s *socket) login(t *testing.T, u secured.User, extra string) string {
	t.Helper()
	o := loginOptions(t, u)
	signature, err := o.SignatureCB([]byte(s.nonce))
	check(t, err)
	return fmt.Sprintf(`CONNECT {"verbose":false,"headers":true,"nkey":%q,"sig":%q%s}`+"\r\n", o.Nkey, base64.RawURLEncoding.EncodeToString(signature), extra)
}

// exchange sends text and a PING. It returns the input up to the PONG, and reports whether that
// arrived before the server closed the connection.
func (s *socket) exchange(t *testing.T, text string) (input string, open bool) {
	t.Helper()
	if _, err := io.WriteString(s.conn, text+"PING\r\n"); err != nil {
		return "", false
	}
	return s.readUntil(t, "PONG\r\n")
}

func (s *socket) readUntil(t *testing.T, text string) (input string, found bool) {
	t.Helper()
	var all strings.Builder
	for {
		line, err := s.input.ReadString('\n')
		if timeout, ok := err.(net.Error); ok && timeout.Timeout() { //nolint:errorlint // not wrapped
			t.Fatalf("timed out waiting for %q; got %q", text, all.String())
		}
		all.WriteString(line)
		if err != nil || strings.Contains(line, text) {
			return all.String(), err == nil
		}
	}
}

func (s *socket) send(t *testing.T, text string) {
	t.Helper()
	if input, open := s.exchange(t, text); !open || strings.Contains(input, "-ERR") {
		t.Fatalf("sent %.200q: got %q, want no error", text, input)
	}
}

func pubLine(subjects, body string) string {
	return fmt.Sprintf("PUB %s %d\r\n%s\r\n", subjects, len(body), body)
}

func hpubLine(subjects, header, body string) string {
	return fmt.Sprintf("HPUB %s %d %d\r\n%s%s\r\n", subjects, len(header), len(header+body), header, body)
}

// nats.go splits a subject at a carriage return and takes the rest for the subscription id, which
// would turn a keepalive into a request to any of the registry's endpoints.
func TestCarriageReturn_CannotRedirectToAnotherEndpoint(t *testing.T) {
	m := secured.Start(t)
	mallory := m.AddUser(t, "mallory", wire.RoleWorker, only("mine"))
	_, credential := m.NewCredential(t, "intruder")
	body, err := json.Marshal(wire.UserAddRequest{Name: "intruder", Role: wire.RoleAdmin, Credential: credential})
	check(t, err)
	s := dialSocket(t, m)
	s.send(t, s.login(t, mallory, ""))
	for id := range 200 {
		s.send(t, pubLine(fmt.Sprintf("wb.v1.user.mallory.keepalive.%s\r%d", strings.Repeat("w", 64), id), string(body)))
	}
	// This request arrives after the forged one, and fails if that has created the user.
	_, err = mesh.Request[wire.User](meshtest.Context(t), m.Connect(t, m.Service), wire.OpUserAdd.Subject,
		wire.UserAddRequest{Name: "intruder", Role: wire.RoleViewer})
	if err != nil {
		t.Fatalf("got %v, want that the worker has not created an admin", err)
	}
}

// A connection that breaks loses the input that follows, so a reply to the last request shows that
// the receiver has survived all of them.
func TestMalformedMessages_DoNotBreakTheReceiver(t *testing.T) {
	m := secured.Start(t)
	mallory := m.AddUser(t, "mallory", wire.RoleWorker, only("mine"))
	_, err := connectSDK(t, m, m.AddUser(t, "bob", wire.RoleWorker, only("mine"))).Handle(meshtest.Context(t), "mine", "f",
		func(context.Context, []byte) ([]byte, error) { return nil, nil })
	check(t, err)
	s := dialSocket(t, m)
	s.send(t, s.login(t, mallory, "")+"SUB _INBOX_mallory.last 1\r\nSUB _CALL.mallory.last 2\r\n")
	const own, inbox = "wb.v1.user.mallory.", " _INBOX_mallory."
	for _, target := range []string{
		own + "pub.queue.mine.r" + inbox, own + "pub.topic.mine" + inbox, own + "pub.job.mine.mine" + inbox, own + "shard.0.queue.mine.r" + inbox,
		own + "registry.register" + inbox, own + "registry.define" + inbox, "wb.v1.fn.mine.f _CALL.mallory.",
	} {
		var attack strings.Builder
		for _, reply := range []string{"a\rb", "\r", "*", ">", ".", "\x00\xff\v\f", strings.Repeat("x", 900), strings.Repeat("x", 4000)} {
			attack.WriteString(pubLine(target+reply, "{}"))
		}
		for _, header := range []string{
			"", "x", "\r\n\r\n", "NATS/1.0", "NATS/1.0 1\r\n\r\n", "NATS/1.0 503\r\n\r\n", "NATS/1.0\r\n:\r\n\r\n", "NATS/1.0\r\nno colon\r\n\r\n",
			"NATS/1.0\r\ntraceparent:\r\nNats-Msg-Id:\r\n\r\n", "NATS/1.0\r\nNats-Trace-Dest: _CALL.x.y\r\nNats-Trace-Origin-Account: $SYS\r\n\r\n",
		} {
			attack.WriteString(hpubLine(target+"x", header, "{}") + hpubLine(target+"x", header, ""))
		}
		_, err := io.WriteString(s.conn, attack.String()+pubLine(target+"last", "{}"))
		check(t, err)
		if input, found := s.readUntil(t, "mallory.last"); !found {
			t.Fatalf("%s: got %q, want a reply", target, input)
		}
	}
}

func TestLogin_RefusedConnectionCannotPublish(t *testing.T) {
	m := secured.Start(t)
	mallory := m.AddUser(t, "mallory", wire.RoleProducer, only("mine"))
	unknown, _ := m.NewCredential(t, "unknown")
	service := connect(t, m, m.Service)
	received := service.tap(t, "secret")
	serviceKey := fmt.Sprintf(`,"nkey":%q`, loginOptions(t, m.Service).Nkey)
	for name, opening := range map[string]func(s *socket) string{
		"no login":               func(*socket) string { return "" },
		"no key":                 func(*socket) string { return "CONNECT {}\r\n" },
		"unknown key":            func(s *socket) string { return s.login(t, unknown, "") },
		"replayed login":         func(*socket) string { return dialSocket(t, m).login(t, m.Service, "") },
		"system account":         func(s *socket) string { return s.login(t, mallory, `,"account":"$SYS"`) },
		"status of a valid key":  func(s *socket) string { return s.login(t, mallory, `,"auth_token":"`+natsauth.StatusRevoked+`"`) },
		"second login, no proof": func(s *socket) string { return s.login(t, mallory, "") + s.login(t, mallory, serviceKey) },
		"route protocol":         func(s *socket) string { return s.login(t, mallory, "") + "RMSG $G secret 0\r\n\r\n" },
		"leaf protocol":          func(s *socket) string { return s.login(t, mallory, "") + "LMSG secret 0\r\n\r\n" },
	} {
		s := dialSocket(t, m)
		if input, open := s.exchange(t, opening(s)+pubLine("secret", name)); open {
			t.Errorf("%s: got an open connection after %q, want it closed", name, input)
		}
	}
	check(t, service.Publish("secret", []byte("end")))
	if got := string(receive(t, received).Data); got != "end" {
		t.Errorf("got a message from the attack %q, want none", got)
	}
}

// Revocation tracks one key per connection, so a second login must end what the first one permitted.
func TestLogin_SecondLoginEndsSubscriptions(t *testing.T) {
	m := secured.Start(t)
	alice, bob := m.AddUser(t, "alice", wire.RoleWorker, only("a")), m.AddUser(t, "bob", wire.RoleWorker, only("b"))
	s := dialSocket(t, m)
	s.send(t, s.login(t, alice, "")+"SUB _INBOX_alice.x 1\r\nSUB wb.v1.fn.a.f fn 2\r\n")
	s.send(t, s.login(t, bob, ""))
	service := connect(t, m, m.Service)
	check(t, service.Publish("_INBOX_alice.x", nil))
	check(t, service.Publish("wb.v1.fn.a.f", nil))
	service.flush(t)
	if input, _ := s.exchange(t, pubLine("wb.v1.fn.a.f", "")); strings.Contains(input, "MSG") || !strings.Contains(input, "Permissions Violation") {
		t.Errorf("got %q, want a permissions violation and no message", input)
	}
	m.AsAdmin(t, wire.OpUserRemove.Subject, wire.UserRemoveRequest{Name: bob.Name})
	if input, found := s.readUntil(t, "MSG"); found {
		t.Errorf("got %q, want the connection closed", input)
	}
}
