// Package natsserver embeds nats-server with JetStream on disk.
package natsserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/bind"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// DefaultMaxPayload is the default max_payload in bytes. It is large enough for Waybill's largest
// log commit to fit in one NATS message.
const DefaultMaxPayload = 8 << 20

// Options configures Start.
type Options struct {
	// DataDir is created if necessary and locked for exclusive use through DataDir/lock.
	DataDir string
	// StoreDir holds the JetStream data in StoreDir/jetstream and is locked like DataDir. The
	// default is DataDir.
	StoreDir string
	// Host is the loopback address to listen on. The default is 127.0.0.1.
	Host string
	// Port is the port to listen on. The default is 4222; -1 selects a free port.
	Port int
	// SyncInterval is the time between fsyncs. If it is 0, every write is synced before it is
	// acknowledged, so a power failure loses no acknowledged data.
	SyncInterval time.Duration
	// MaxPayload is the message size limit in bytes. The default is DefaultMaxPayload.
	MaxPayload int32
	// AcceptLoss allows starting on a damaged store by removing the unreadable data. By default,
	// Start fails.
	AcceptLoss bool
	// UseWholeDisk removes the server's storage limit. The caller must then monitor Space and stop
	// writing in time. By default, the server uses three quarters of the space that is free at
	// startup. At that limit it also rejects the writes that would free space.
	UseWholeDisk bool
	// Logger receives the server's log. If nil, the log is discarded.
	Logger *slog.Logger
}

// Server is a running embedded NATS server.
type Server struct {
	nats    *server.Server
	release func() error // releases the directory locks
	name    string
	dir     string // the store directory
	log     *logger
	conn    *nats.Conn // serves protocol.SubjectSpace

	stopCheckpoints context.CancelFunc
	checkpoints     sync.WaitGroup
}

// Start starts the server and returns when it accepts clients. It returns CONFLICT, with the
// holder's PID, if another process has locked the data directory; a *StoreError, without modifying
// any file, if the store is damaged; UNAVAILABLE if the address is in use; and ctx's error if ctx
// ends first.
func Start(ctx context.Context, o Options) (*Server, error) {
	o.Host = cmp.Or(o.Host, "127.0.0.1")
	if err := bind.Check("NATS", o.Host, false, false, nil); err != nil {
		return nil, err
	}
	o.StoreDir = cmp.Or(o.StoreDir, o.DataDir)
	release, err := lockBoth(o.DataDir, o.StoreDir)
	if err != nil {
		return nil, err
	}
	s, err := start(ctx, o)
	if err != nil {
		return nil, errors.Join(err, release())
	}
	s.release = release
	if err := s.serveSpace(); err != nil {
		return nil, errors.Join(err, s.Stop(context.WithoutCancel(ctx)))
	}
	return s, nil
}

// lockBoth locks the data directory and, if it is different, the store directory.
func lockBoth(data, store string) (release func() error, err error) {
	one, err := lock(data)
	if err != nil || store == data {
		return one, err
	}
	other, err := lock(store)
	if err != nil {
		return nil, errors.Join(err, one())
	}
	return func() error { return errors.Join(other(), one()) }, nil
}

func start(ctx context.Context, o Options) (*Server, error) {
	marks := newHighWater(o.StoreDir)
	if err := o.checkStore(marks); err != nil {
		return nil, err
	}
	if err := marks.reset(); err != nil {
		return nil, fmt.Errorf("failed to reset high-water marks (each stream's last recorded sequence): %w", err)
	}
	name, err := serverName(o.DataDir)
	if err != nil {
		return nil, err
	}
	srv, err := server.NewServer(o.server(name))
	if err != nil {
		return nil, fmt.Errorf("invalid options for the embedded NATS server: %w", err)
	}
	log := newLogger(o.Logger)
	srv.SetLoggerV2(log, false, false, false)
	if err := startServer(ctx, srv, log); err != nil {
		srv.Shutdown()
		srv.WaitForShutdown()
		return nil, err
	}
	running, stop := context.WithCancel(context.WithoutCancel(ctx))
	s := &Server{nats: srv, name: name, dir: o.StoreDir, log: log, stopCheckpoints: stop}
	s.checkpoints.Go(func() { marks.run(running, o.SyncInterval, log.log) })
	return s, nil
}

// checkStore returns an error if the store is damaged, or repairs the store if AcceptLoss is set.
func (o Options) checkStore(marks *highWater) error {
	dir := filepath.Join(o.StoreDir, "jetstream")
	err := checkStore(dir)
	if err == nil {
		err = marks.verify()
	}
	if err == nil || !o.AcceptLoss {
		return err
	}
	backupDir := filepath.Join(o.StoreDir, "damaged")
	if o.Logger != nil {
		if damage, ok := errors.AsType[*StoreError](err); ok { // StoreError's text says that nothing was changed, which no longer holds
			err = fmt.Errorf("%s: %s", damage.File, damage.Reason)
		}
		o.Logger.Warn("store is damaged; dropping unreadable data because of --accept-loss", "error", err, "backup_dir", backupDir)
	}
	return repairStore(dir, backupDir)
}

func (o Options) server(name string) *server.Options {
	var maxStore int64 // 0 selects the server's default
	if o.UseWholeDisk {
		maxStore = unlimitedSpace
	}
	return &server.Options{
		ServerName:        name,
		Host:              o.Host,
		Port:              o.Port,
		MaxPayload:        cmp.Or(o.MaxPayload, DefaultMaxPayload),
		NoSigs:            true, // the embedding program handles signals
		JetStream:         true,
		StoreDir:          o.StoreDir, // the server adds /jetstream
		JetStreamMaxStore: maxStore,
		SyncAlways:        o.SyncInterval == 0, SyncInterval: o.SyncInterval,
		// Half of Waybill's messages go to single-use subjects (per-delivery acknowledgment
		// subjects and inboxes), so the subject cache would only churn.
		NoSublistCache: true,
		// Pings detect a frozen service, which keeps receiving its share of queue-group requests
		// until it is disconnected.
		PingInterval: protocol.PingInterval,
		MaxPingsOut:  protocol.MaxPingsOutstanding,
	}
}

// startServer starts srv and returns when it accepts clients or has logged a fatal error. It checks
// ctx only afterwards, because the server must not be shut down while it is starting.
func startServer(ctx context.Context, srv *server.Server, log *logger) error {
	srv.Start()
	if text := log.fatal(); text != "" {
		return protocol.Errorf(protocol.CodeUnavailable, "failed to start NATS: %s (if the address is in use, free it or choose another with --listen)", text)
	}
	if !srv.ReadyForConnections(readyTimeout) {
		return protocol.Errorf(protocol.CodeUnavailable, "NATS started but is not accepting connections")
	}
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("starting NATS: %w", err)
	}
	return nil
}

// readyTimeout is only a safeguard: the server is normally listening when its Start returns.
const readyTimeout = 5 * time.Second

// serverName returns the server name stored in the data directory, generating it on the first
// start.
func serverName(dir string) (string, error) {
	file := filepath.Join(dir, "server-name")
	name, err := os.ReadFile(file)
	if err == nil && len(name) > 0 {
		return string(name), nil
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", err
	}
	fresh := "waybill-" + nuid.Next()
	return fresh, os.WriteFile(file, []byte(fresh), 0o600)
}

// URL returns the client URL, with the port that the server actually listens on.
func (s *Server) URL() string { return s.nats.ClientURL() }

// Name returns the server's name, which is stable across restarts on the same data directory.
func (s *Server) Name() string { return s.name }

// InProcess returns a provider of connections that need no socket.
func (s *Server) InProcess() nats.InProcessConnProvider { return s.nats }

// Stop closes all connections and the store, then unlocks the data directory. If ctx ends first,
// Stop returns ctx's error. The store may still be open then, so the directory stays locked until
// the process exits.
func (s *Server) Stop(ctx context.Context) error {
	done := make(chan struct{})
	go func() {
		s.conn.Close()
		s.nats.Shutdown()
		s.nats.WaitForShutdown()
		s.stopCheckpoints()
		s.checkpoints.Wait()
		close(done)
	}()
	select {
	case <-done:
		return s.release()
	case <-ctx.Done():
		return fmt.Errorf("stopping NATS: %w", ctx.Err())
	}
}
