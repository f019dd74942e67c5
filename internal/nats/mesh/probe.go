package mesh

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/redact"
)

// Requirements and recommendations for the NATS server.
const (
	minAPILevel        = 1         // NATS 2.11, the first version with batched direct gets
	minPayload         = 256 << 10 // a lower limit would make log commits too small to be efficient
	recommendedPayload = 8 << 20   // comfortably fits a log commit and the largest payloads
)

// probeResendInterval is how long Probe waits for JetStream's reply before it sends another request.
const probeResendInterval = time.Second

// ServerInfo describes the NATS server that Probe checked.
type ServerInfo struct {
	URL        string // with the password masked
	Version    string
	Cluster    string // the cluster name; "" for a standalone server
	MaxPayload int64  // in bytes
}

// LogValue returns the server's URL, version, cluster and max_payload as a group of log attributes.
func (f *ServerInfo) LogValue() slog.Value {
	cluster := cmp.Or(f.Cluster, "none")
	return slog.GroupValue(slog.String("url", f.URL), slog.String("version", f.Version),
		slog.String("cluster", cluster), slog.Int64("max_payload", f.MaxPayload))
}

// HasSmallMaxPayload reports whether max_payload is below the recommended size, which limits the
// size of log commits and message payloads.
func (f *ServerInfo) HasSmallMaxPayload() bool { return f.MaxPayload < recommendedPayload }

// Probe checks that NATS has the features that a service needs. If one is missing, it returns
// UNSUPPORTED with the feature and the remedy. If the server has JetStream but it does not respond,
// Probe returns UNAVAILABLE and may be called again.
func Probe(ctx context.Context, nc *nats.Conn) (*ServerInfo, error) {
	f := &ServerInfo{
		URL: redact.URL(nc.ConnectedUrl()), Version: nc.ConnectedServerVersion(),
		Cluster: nc.ConnectedClusterName(), MaxPayload: nc.MaxPayload(),
	}
	if err := f.checkServer(nc); err != nil {
		return f, err
	}
	if err := f.checkJetStream(ctx, nc); err != nil {
		return f, err
	}
	f.MaxPayload = nc.MaxPayload() // that of the account is known only after a round trip
	err := f.checkServer(nc)
	return f, err
}

func (f *ServerInfo) checkServer(nc *nats.Conn) error {
	if !nc.HeadersSupported() {
		return f.missingFeature("message headers", "upgrade to NATS 2.11 or later")
	}
	if f.MaxPayload < minPayload {
		return f.missingFeature(fmt.Sprintf("support for large messages (max_payload is %d bytes)", f.MaxPayload),
			fmt.Sprintf("raise max_payload in the server configuration to %d (minimum %d)", recommendedPayload, minPayload))
	}
	return nil
}

func (f *ServerInfo) checkJetStream(ctx context.Context, nc *nats.Conn) error {
	js, err := jetstream.New(nc)
	if err != nil {
		return err
	}
	account, err := accountInfo(ctx, js)
	advertised, _ := nc.ConnectedServerJetStream()
	switch {
	case f.Cluster != "" && errors.Is(err, jetstream.ErrJetStreamNotEnabled): // the servers with JetStream may not have joined yet
		return fmt.Errorf("%w: %w", f.missingFeature("JetStream", "start the cluster's servers with -js"), nats.ErrNoResponders)
	// A request without responders means that JetStream is missing only if the server does not advertise it.
	// In operator mode, requests also have no responders while the server loads an account at its first login.
	case !advertised && (errors.Is(err, jetstream.ErrJetStreamNotEnabled) || errors.Is(err, nats.ErrNoResponders)):
		return f.missingFeature("JetStream", "start the server with -js or add a jetstream block to its configuration")
	case errors.Is(err, jetstream.ErrJetStreamNotEnabledForAccount):
		return f.missingFeature("JetStream for this account", "enable JetStream for the account that these credentials belong to")
	case err != nil:
		return fmt.Errorf("%w: %w", protocol.Errorf(protocol.CodeUnavailable, "JetStream at %s is not responding (check that these credentials may use $JS.API.>)", f.URL), err)
	case account.API.Level < minAPILevel:
		return f.missingFeature("batched direct gets", "upgrade to NATS 2.11 or later")
	case account.Limits.MaxStore == 0 && len(account.Tiers) == 0:
		return f.missingFeature("file storage", "allow this account to use file storage")
	}
	return nil
}

// accountInfo requests the account's JetStream limits once per probeResendInterval and returns the
// first result, which may be a slow reply to an earlier request.
//
// One request is not enough when services start together. NATS 2.15 subscribes to JetStream's replies
// while it routes its first API request, and drops a reply to another client that is sent meanwhile.
func accountInfo(ctx context.Context, js jetstream.JetStream) (*jetstream.AccountInfo, error) {
	return jswait.Hedge(ctx, probeResendInterval, probeResendInterval, js.AccountInfo, js.AccountInfo, func(error) bool { return true })
}

func (f *ServerInfo) missingFeature(what, remedy string) error {
	return protocol.Errorf(protocol.CodeUnsupported, "NATS %s at %s has no %s, which Waybill requires: %s", f.Version, f.URL, what, remedy)
}
