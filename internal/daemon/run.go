package daemon

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/telemetry"
	"github.com/waybill-mq/waybill/pkg/x/redact"
	"github.com/waybill-mq/waybill/pkg/x/stopsignal"
)

// Service is the lifecycle interface that every service implements.
type Service interface {
	Start(ctx context.Context) error
	Stop(ctx context.Context) error
	Done() <-chan struct{}
	Err() error
}

// stopAnnouncer is a Service behind a load balancer. AnnounceStop returns when its clients have had time to leave.
type stopAnnouncer interface {
	AnnounceStop(ctx context.Context)
}

// commitTimeout is the time that a shutdown may take for final commits after the drain timeout.
const commitTimeout = 10 * time.Second

// Run runs a service until SIGINT or SIGTERM, or until the service stops by itself. It returns the
// exit code: 0 after a clean shutdown, or 1 after writing the error to stderr. A later SIGINT
// terminates the program immediately (see package stopsignal). If f.Check is set, Run only checks the
// readiness of a running instance.
func Run(service, version string, f *Flags, stderr io.Writer, construct func(*slog.Logger) (Service, error)) (code int) {
	ctx, stop := stopsignal.NotifyContext(context.Background(), stopsignal.Exit)
	defer stop()
	err := f.expandName()
	if err == nil && f.Check {
		err = checkReady(ctx, service, f)
	} else if err == nil {
		err = run(ctx, service, version, f, f.logger(stderr), construct)
	}
	if err != nil {
		_, _ = fmt.Fprintf(redact.Writer(stderr), "waybill-%s: %v\n", service, err)
		return 1
	}
	return 0
}

func run(ctx context.Context, service, version string, f *Flags, log *slog.Logger, construct func(*slog.Logger) (Service, error)) (err error) {
	if err := f.validate(); err != nil {
		return err
	}
	var ready readiness
	stopProbes, err := ServeProbes(ctx, f.Health, log, func() string { return ready.unreadyReason(ctx) })
	if err != nil {
		return err
	}
	defer stopProbes()
	if f.Health != "" && f.Name == "" {
		f.Name = rand.Text() // the readiness check identifies the instance by its name
	}
	flush, err := telemetry.Start(ctx, "waybill-"+service, f.Name, version, log)
	if err != nil {
		return err
	}
	defer flush()
	s, err := construct(log)
	if err != nil {
		return err
	}
	replicas, err := preflight(ctx, service, f, log)
	if err != nil {
		return err
	}
	stopClock, err := followMeshTime(ctx, service, replicas, f, log)
	if err != nil {
		return err
	}
	defer stopClock()
	defer TuneGC()()
	if err := s.Start(ctx); err != nil {
		return err
	}
	log.Info("serving", "service", service, "name", f.Name)
	var checks mesh.Lifecycle
	if f.Health != "" {
		checks.Go("readiness", func(ctx context.Context) { ready.monitor(ctx, service, f) })
	}
	select {
	case <-ctx.Done():
		log.Info("stopping", "service", service)
		if balanced, ok := s.(stopAnnouncer); ok {
			balanced.AnnounceStop(context.WithoutCancel(ctx))
		}
	case <-s.Done(): // the service failed
	}
	bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), f.Drain+commitTimeout)
	defer cancel()
	return errors.Join(checks.Stop(bounded), s.Stop(bounded), s.Err())
}
