// Command waybill-gateway serves the HTTP API, health checks and metrics of a mesh, and delivers
// webhooks.
package main

import (
	"crypto/tls"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/alecthomas/kong"

	"github.com/waybill-mq/waybill/internal/cmdline"
	"github.com/waybill-mq/waybill/internal/daemon"
	"github.com/waybill-mq/waybill/internal/security/certs"
	"github.com/waybill-mq/waybill/pkg/x/redact"
	"github.com/waybill-mq/waybill/services/gateway"
)

var version string // set by the build

type flags struct {
	daemon.Flags
	HTTP           string           `name:"http" default:"127.0.0.1:8000" help:"HTTP listen address. Port 0 selects a free port." placeholder:"HOST:PORT"`
	Auth           bool             `help:"Require a user's bearer token on HTTP requests, except for health probes and the API documentation."`
	HTTPCert       string           `name:"http-cert-file" and:"https" help:"PEM certificate chain for serving HTTPS. It is reloaded when it changes." placeholder:"FILE" type:"path"`
	HTTPKey        string           `name:"http-key-file" and:"https" help:"PEM private key of --http-cert-file." placeholder:"FILE" type:"path"`
	Insecure       bool             `help:"Allow an --http address other than loopback without both --auth and HTTPS, and allow omitting --auth although NATS requires credentials."`
	AllowedHosts   []string         `name:"allowed-host" help:"Host name or IP address that clients use to reach the gateway, or * for all. Repeatable. Loopback hosts are always allowed. Default: every host with --auth, every IP address with --insecure." placeholder:"HOST"`
	TraceURL       string           `name:"trace-url" help:"URL of a trace in your tracing UI, for links in the console; {trace_id} and {span_id} are replaced." placeholder:"URL"`
	WebhookSecrets string           `help:"Directory of files with webhook signing secrets. Secrets in these files are not stored in NATS." placeholder:"DIR" type:"path"`
	WebhookAllow   []string         `help:"Let webhooks call only these targets: CIDR ranges, IP addresses, host names or *.suffix." placeholder:"TARGET"`
	WebhookDeny    []string         `help:"Deny these webhook targets, even if --webhook-allow lists them." placeholder:"TARGET"`
	MetricsRoutes  int              `help:"Number of routes that get their own series in /metrics, at most 1024. The others are summed. Default 500." placeholder:"N"`
	ShutdownDelay  time.Duration    `help:"Time for which to keep serving after SIGTERM while /readyz fails, so that load balancers and their clients can move away. Default 0s." placeholder:"DURATION"`
	Version        kong.VersionFlag `help:"Print the version."`
}

func main() {
	version = daemon.Version(version)
	var f flags
	kong.Parse(&f, cmdline.TypedValues(), kong.Name("waybill-gateway"), kong.Description("Serve the HTTP API, health checks and metrics, and deliver webhooks."), kong.Writers(os.Stdout, redact.Writer(os.Stderr)), kong.Vars{"version": version})
	os.Exit(daemon.Run("gateway", version, &f.Flags, os.Stderr, f.service))
}

// AfterApply is a kong hook that refuses a list flag without entries. For example, an unset shell
// variable in --webhook-allow would otherwise permit every target.
func (*flags) AfterApply(command *kong.Context) error {
	for _, p := range command.Path {
		if p.Flag != nil && p.Flag.IsSlice() && p.Flag.Target.Len() == 0 {
			return fmt.Errorf("--%s is empty: provide a value or omit the flag", p.Flag.Name)
		}
	}
	return nil
}

func (f *flags) service(log *slog.Logger) (daemon.Service, error) {
	var https *tls.Config
	if f.HTTPCert != "" || f.HTTPKey != "" {
		certificate, err := certs.Load(f.HTTPCert, f.HTTPKey, log)
		if err != nil {
			return nil, err
		}
		https = certificate.ServerConfig()
	}
	return gateway.New(gateway.Options{
		Mesh: f.ConnectOptions(), Instance: f.Name, Version: version, Logger: log, ShutdownDelay: f.ShutdownDelay,
		Auth: f.Auth, TLS: https, Insecure: f.Insecure, AllowedHosts: f.AllowedHosts, MetricsRoutes: f.MetricsRoutes,
		Listen: f.HTTP, WebhookSecrets: f.WebhookSecrets, WebhookAllow: f.WebhookAllow, WebhookDeny: f.WebhookDeny, TraceURL: f.TraceURL,
	})
}
