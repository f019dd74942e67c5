// Package natsserver embeds nats-server with JetStream on disk.
package natsserver

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/nats/cluster"
	"github.com/waybill-mq/waybill/internal/nats/filestore"
	"github.com/waybill-mq/waybill/internal/nats/node"
	"github.com/waybill-mq/waybill/internal/nats/timesync"
	"github.com/waybill-mq/waybill/internal/ops/upgrade"
	"github.com/waybill-mq/waybill/internal/security/bind"
	"github.com/waybill-mq/waybill/internal/security/certs"
	"github.com/waybill-mq/waybill/internal/security/natslogin"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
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
	// Name is the server's name. A cluster node requires it. The default is generated at the first
	// start and stored in DataDir.
	Name string
	// Version is the Waybill version that `waybill cluster status` shows for this node.
	Version string
	// Cluster, if not nil, makes the server a cluster node.
	Cluster *Cluster
	// OnWait, if not nil, is called repeatedly with the reason while Start waits for the cluster.
	OnWait func(reason string)
	// Host is the address to listen on. The default is 127.0.0.1. An address other than loopback
	// requires both Users and TLS, or Insecure.
	Host string
	// Users, if not nil, requires every client to log in as a user of the mesh. Its entries are
	// applied at startup; see users.Store.Seed.
	Users *users.File
	// TLS, if not nil, requires TLS on Host and Port. The server then also listens without TLS on a
	// free loopback port, which requires the same logins; see OwnURL.
	TLS *certs.Reloader
	// Insecure allows any Host without authentication or TLS, and logs a warning. It also allows
	// omitting Users for a store that has been served with them.
	Insecure bool
	// InProcessOnly opens no listener, so that clients can connect only through InProcess.
	InProcessOnly bool
	// Port is the port to listen on. The default is 4222; -1 selects a free port.
	Port int
	// SyncInterval is the time between fsyncs. If it is 0, every write is synced before it is
	// acknowledged, so a power failure loses no acknowledged data.
	SyncInterval time.Duration
	// MaxPayload is the message size limit in bytes. The default is DefaultMaxPayload.
	MaxPayload int32
	// Replicas is layout.Options.Replicas. It applies only with Users, whose bucket the server opens.
	Replicas int
	// AcceptLoss allows starting on a damaged store by removing the unreadable data. By default,
	// a single node fails to start. A cluster node accepts a loss only if it cannot copy the data from the others.
	AcceptLoss bool
	// ScrubRate is the rate, in bytes per second, at which stored data is read again to detect damage. The
	// default is DefaultScrubRate, and a negative value disables scrubbing.
	ScrubRate int64
	// Restart replaces the process with a new one that has the same options and the current environment, or ends the
	// process if it is shutting down. It returns only if it fails. A cluster node calls it to go on standby. Without it,
	// such a node stops, and Watch returns an error.
	Restart func() error
	// RunsServices states that the service instances called Name run in this process, and so stop on standby.
	RunsServices bool
	// UseWholeDisk removes the server's storage limit. The caller must then monitor Space and stop
	// writing in time. By default, the server uses three quarters of the space that is free at
	// startup. At that limit it also rejects the writes that would free space.
	UseWholeDisk bool
	// Logger receives the server's log. If nil, the log is discarded.
	Logger *slog.Logger
}

// Server is a running embedded NATS server.
type Server struct {
	nats        *server.Server
	release     func() error // releases the directory locks
	name        string
	dir         string // the store directory
	log         *logger
	conn        *nats.Conn  // serves wire.SubjectSpace and accesses the user store
	system      *nats.Conn  // in the system account; nil unless the server is a cluster node
	systemLogin nats.Option // nil unless the server is a cluster node
	host        string
	port        int             // 0 without a listener
	tls         *certs.Reloader // nil without TLS
	secure      *tlsListener    // nil without TLS or without a listener
	advertised  string          // replaces a wildcard host and the port in URL; may be empty
	relayed     relayedClients
	login       *natslogin.Authenticator // nil without authentication
	agent       *cluster.Agent
	clock       *timesync.Synchronizer // nil unless the server is a cluster node
	members     atomic.Int64           // as of the last Membership, which can wait for the disk
	level       *upgrade.Member        // nil until the server has started
	failed      chan error             // see Watch
	nodeTLS     *tls.Config            // nil without TLS between nodes
	guard       *routeGuard            // nil unless the server is a cluster node

	files           *filestore.Store
	fault           atomic.Pointer[wire.NodeFault]   // damage, or the reason for standby
	hasAcceptedLoss bool                             // the server has started on damaged files
	digestedAt      atomic.Int64                     // when a verification last read this node, in Unix nanoseconds
	capacity        atomic.Pointer[cluster.Capacity] // nil unless the server is a cluster node
	hasReplicas     atomic.Bool                      // the result of areReplicated at the last check of the store
	replication     atomic.Pointer[node.Replication] // as of the last check of the store
	names           memberNames
	backoff         node.Backoff // of the last standby of this process
	supervisor      supervisor   // unused unless the server is a cluster node
	health          health

	readiness readiness
	isolation isolationMonitor

	stopTasks []context.CancelFunc
	tasks     sync.WaitGroup
}

// Start starts the server and returns when it accepts clients. It returns CONFLICT, with the
// holder's PID, if another process has locked the data directory; a *StoreError, without modifying
// any file, if the store of a single node is damaged; UNSUPPORTED, without modifying any file, if this build does not
// support the store's format level; FORBIDDEN if Host is not allowed or the store requires Users;
// UNAVAILABLE if the address is in use; and ctx's error if ctx ends first.
//
// A cluster node also waits on standby if it has a fault, and then for quorum, without a time limit. Start then returns INVALID_ARGS for
// invalid cluster settings, and CONFLICT if the name is in use or the data belongs to another node
// or cluster.
func Start(ctx context.Context, o Options) (*Server, error) {
	o.Host = cmp.Or(o.Host, "127.0.0.1")
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	if err := bind.Check("NATS", o.Host, o.Users != nil && o.TLS != nil, o.Insecure, o.Logger); err != nil {
		return nil, err
	}
	if err := o.validate(); err != nil {
		return nil, err
	}
	o.StoreDir = cmp.Or(o.StoreDir, o.DataDir)
	level, err := checkLevel(o.StoreDir) // before locking, which rewrites the lock file
	if err != nil {
		return nil, err
	}
	release, err := lockBoth(o.DataDir, o.StoreDir)
	if err != nil {
		return nil, err
	}
	if err := checkRestoreFinished(o.DataDir); err != nil {
		return nil, errors.Join(err, release())
	}
	s, err := start(ctx, o)
	if err != nil {
		return nil, errors.Join(err, release())
	}
	s.release = release
	if err = s.serveSpace(); err == nil && o.Cluster != nil {
		if s.system, err = s.connect(s.systemLogin); err == nil {
			err = s.announceSync(o)
		}
		if err == nil {
			err = s.supervisor.start(s, o, node.InService(s.name, s.nats.Node(), s.backoff))
		}
	}
	if err == nil {
		err = s.startAgent(o, wire.NodeStarting)
	}
	if err == nil {
		err = s.followLevel(o, level)
	}
	if err == nil {
		s.runUntilStop(ctx, func(ctx context.Context) { s.monitorStore(ctx, o) })
		s.runUntilStop(ctx, func(ctx context.Context) { s.monitorHealth(ctx, o) })
	}
	switch {
	case err != nil:
	case o.Cluster != nil:
		s.runUntilStop(ctx, s.monitorPeers)
		s.runUntilStop(ctx, func(ctx context.Context) { s.isolation.run(ctx, member{s}, o.Logger) })
		s.runUntilStop(ctx, s.supervisor.prober.MeasureDisk)
		s.runUntilStop(ctx, func(ctx context.Context) { s.supervise(ctx, o) })
		err = s.join(ctx, o)
	case s.login != nil:
		err = s.admitUsers(ctx, o)
	}
	if err == nil && s.guard != nil {
		s.runUntilStop(ctx, s.compareAfterCrash)
		s.runUntilStop(ctx, func(ctx context.Context) { s.readiness.monitor(ctx, ownReplicas{s}, o.Logger) })
		// The services may create the mesh much later.
		s.runUntilStop(ctx, func(ctx context.Context) { s.guard.learn(ctx, s.conn, s.dir) })
	}
	if err != nil {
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
	id, err := o.checkIdentity()
	if err != nil {
		return nil, err
	}
	s := &Server{name: o.Name, dir: o.StoreDir, host: o.Host, tls: o.TLS, failed: make(chan error, 1)}
	s.files = filestore.New(o.StoreDir, o.SyncInterval)
	s.log = newLogger(o.Logger, s.files.ObserveLog)
	if id != nil {
		s.guard, s.nodeTLS = newRouteGuard(id, o.Cluster, o.Logger), o.Cluster.TLS
		s.names.load(s.dir)
		err = s.prepareNode(ctx, o, id)
	} else if err = o.keepSecured(); err == nil {
		err = s.openStore(ctx, o.AcceptLoss)
	}
	if err == nil && s.name == "" {
		s.name, err = serverName(o.DataDir)
	}
	if err == nil {
		err = s.serve(ctx, o)
	}
	if err != nil {
		return nil, err
	}
	return s, nil
}

// runUntilStop starts a background task. Stop cancels its context and waits for it.
func (s *Server) runUntilStop(ctx context.Context, task func(context.Context)) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	s.stopTasks = append(s.stopTasks, cancel)
	s.tasks.Go(func() { task(ctx) })
}

// serve starts the NATS server and, if o requires one, the TLS listener in front of it.
func (s *Server) serve(ctx context.Context, o Options) (err error) {
	var listener net.Listener
	if o.TLS != nil && !o.InProcessOnly { // opened first, because a cluster node announces its port
		port := max(cmp.Or(o.Port, server.DEFAULT_PORT), 0)
		if listener, err = new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(o.Host, strconv.Itoa(port))); err != nil {
			return listenError(err.Error())
		}
		s.port = listener.Addr().(*net.TCPAddr).Port //nolint:forcetypeassert,errcheck // a TCP listener
		defer func() {
			if err != nil {
				err = errors.Join(err, listener.Close())
			}
		}()
	}
	if err := s.create(o); err != nil {
		return err
	}
	if err := startServer(ctx, s.nats, s.log); err != nil {
		s.shutDown()
		return err
	}
	if own, isListening := s.nats.Addr().(*net.TCPAddr); listener != nil {
		s.secure = startTLSListener(listener, o.TLS.ServerConfig(), own.String(), &s.relayed, s.log.clients)
	} else if isListening {
		s.port = own.Port
	}
	return nil
}

// create sets s.nats to a server that has not been started, and s.login if o requires logins.
func (s *Server) create(o Options) (err error) {
	options := o.server(s.name)
	if o.TLS != nil {
		// Clients connect through a tlsListener.
		options.Host, options.Port = "127.0.0.1", server.RANDOM_PORT
	}
	if o.Users != nil {
		if s.login, err = natslogin.New(o.Logger); err != nil {
			return err
		}
		s.login.RealAddress, s.login.CloseRelay = s.relayed.realAddress, s.relayed.close
		s.login.Configure(options)
	}
	if o.Cluster != nil {
		o.configureCluster(options, s.port)
		s.guard.configure(options)
		if net.ParseIP(o.Host).IsUnspecified() {
			s.advertised = o.Cluster.ClientAdvertise
		}
		if s.login != nil {
			s.systemLogin = s.login.SystemLogin()
		} else {
			s.systemLogin = addSystemUser(options)
		}
	}
	if s.nats, err = server.NewServer(options); err != nil {
		return fmt.Errorf("invalid options for the embedded NATS server: %w", err)
	}
	if s.login != nil {
		s.login.Attach(s.nats)
	}
	s.nats.SetLoggerV2(s.log, false, false, false)
	return nil
}

func listenError(cause string) error {
	return protocol.Errorf(protocol.CodeUnavailable, "failed to start NATS: %s (if the address is in use, free it or choose another with --listen or --cluster-listen)", cause)
}

// shutDown closes all connections and the store.
func (s *Server) shutDown() {
	if s.clock != nil {
		s.clock.Stop()
	}
	if s.level != nil {
		_ = s.level.Stop(context.Background()) // never fails
	}
	if s.login != nil {
		s.login.Stop()
	}
	s.conn.Close() // does nothing if it is nil
	s.system.Close()
	s.awaitAPIRequests()
	s.nats.Shutdown()
	s.nats.WaitForShutdown()
	if s.secure != nil {
		s.secure.stop()
	}
}

// awaitAPIRequests waits up to a second until JetStream has handled its queued API requests. In
// nats-server 2.15.3, an API worker that first runs after the shutdown has begun panics if it finds a
// request. That can happen if a server is stopped right after its start on a busy machine.
func (s *Server) awaitAPIRequests() {
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for deadline := time.Now().Add(time.Second); time.Now().Before(deadline); <-tick.C {
		if info, err := s.nats.Jsz(nil); err != nil || info.API.Inflight == 0 {
			return
		}
	}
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
		DontListen:        o.InProcessOnly,
		AuthTimeout:       loginTimeout.Seconds(),
		MaxPayload:        cmp.Or(o.MaxPayload, DefaultMaxPayload),
		NoSigs:            true, // the embedding program handles signals
		JetStream:         true,
		StoreDir:          o.StoreDir, // the server adds /jetstream
		JetStreamMaxStore: maxStore,
		SyncAlways:        o.SyncInterval == 0, SyncInterval: o.SyncInterval,
		// Half of Waybill's messages go to single-use subjects (per-delivery acknowledgment
		// subjects and inboxes), so the subject cache would only churn.
		NoSublistCache: true,
		// By default, the server keeps 10,000 closed connections for its monitoring API, which takes about 20 MB.
		MaxClosedClients: 64,
		// Pings detect a frozen service, which keeps receiving its share of queue-group requests
		// until it is disconnected.
		PingInterval: wire.PingInterval,
		MaxPingsOut:  wire.MaxPingsOutstanding,
		// A ping during a slow login makes nats.go close the connection, which prolongs a mass reconnect.
		DisableShortFirstPing: true,
	}
}

// startServer starts srv and returns when it accepts clients or has logged a fatal error. It checks
// ctx only afterwards, because the server must not be shut down while it is starting.
func startServer(ctx context.Context, srv *server.Server, log *logger) error {
	srv.Start()
	if text := log.firstFatal.Load(); text != nil {
		return listenError(*text)
	}
	if !srv.ReadyForConnections(readyTimeout) {
		return protocol.Errorf(protocol.CodeUnavailable, "NATS started but is not accepting connections")
	}
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("starting NATS: %w", err)
	}
	return nil
}

// loginTimeout is how long a client may take for the TLS handshake and to send its
// credentials. The server's default of 2 s is too short when many clients reconnect at once.
const loginTimeout = 10 * time.Second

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

// URL returns the URL for clients, with the port that the server actually listens on and a host
// that they can use; see bind.URLHost. It returns "" if the server has no listener.
func (s *Server) URL() string {
	switch {
	case s.port == 0:
		return ""
	case s.advertised != "" && s.tls != nil:
		return "tls://" + s.advertised
	case s.advertised != "":
		return "nats://" + s.advertised
	case s.tls != nil:
		return "tls://" + net.JoinHostPort(bind.URLHost(s.host, s.tls.Leaf()), strconv.Itoa(s.port))
	default:
		return "nats://" + net.JoinHostPort(bind.URLHost(s.host, nil), strconv.Itoa(s.port))
	}
}

// OwnURL returns the URL with which components of this process connect over TCP, using OwnOptions.
// It needs no TLS. It returns "" if the server has no listener.
func (s *Server) OwnURL() string {
	own, isListening := s.nats.Addr().(*net.TCPAddr)
	switch {
	case !isListening:
		return ""
	case own.IP.IsUnspecified():
		return "nats://127.0.0.1:" + strconv.Itoa(own.Port)
	default:
		return "nats://" + own.String()
	}
}

// OwnOptions returns the options that give a component of this process full access, through OwnURL
// or InProcess.
func (s *Server) OwnOptions() []nats.Option {
	var options []nats.Option
	if s.login != nil {
		options = append(options, s.login.OwnLogin())
	} else if s.systemLogin != nil {
		options = append(options, markOwnConnection)
	}
	if s.systemLogin != nil { // a component must not fail over to another node
		options = append(options, nats.IgnoreDiscoveredServers())
	}
	return options
}

// connect opens an in-process connection with the given login.
func (s *Server) connect(login ...nats.Option) (*nats.Conn, error) {
	return nats.Connect("", append(login, nats.InProcessServer(s.nats), nats.Name("waybill-nats"), nats.Timeout(time.Minute))...)
}

// Port returns the port that the server listens on, or 0 if it has no listener.
func (s *Server) Port() int { return s.port }

// Name returns the server's name, which is stable across restarts on the same data directory.
func (s *Server) Name() string { return s.name }

// Subscribers returns the number of client subscriptions that match a subject.
func (s *Server) Subscribers(subject string) int { return s.nats.GlobalAccount().Interest(subject) }

// InProcess returns a provider of connections that need no socket.
func (s *Server) InProcess() nats.InProcessConnProvider { return s.nats }

// Stop closes all connections and the store, then unlocks the data directory. If ctx ends first,
// Stop returns ctx's error. The store may still be open then, so the directory stays locked until
// the process exits.
func (s *Server) Stop(ctx context.Context) error {
	done := make(chan struct{})
	go func() {
		for _, stop := range s.stopTasks {
			stop()
		}
		s.tasks.Wait()
		_, state := s.inspectStreams()
		s.shutDown()
		if err := s.files.Close(ctx, state); err != nil {
			s.log.log.Error("store check failed", "error", err)
		}
		close(done)
	}()
	select {
	case <-done:
		return s.release()
	case <-ctx.Done():
		return fmt.Errorf("stopping NATS: %w", ctx.Err())
	}
}
