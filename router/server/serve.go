package server

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/pprof"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/router/internal/accesslog"
	"github.com/kvcluster/kvcluster/router/server/internal/gate"
)

// ErrAddressInUse is wrapped by the error of Run and Listen when another process listens on the port.
var ErrAddressInUse = errors.New("port in use")

// Server holds a node's open HTTP ports. It serves before the node has a Router, which may have to wait for
// other nodes to start, and meanwhile reports what the node is waiting for.
//
// Each field is either immutable after Listen or synchronizes itself.
type Server struct {
	cfg            Config
	log            *slog.Logger
	main           net.Addr                       // the API's listen address
	servers        []*http.Server                 // the API and, if configured, pprof
	serving        sync.WaitGroup                 // one goroutine per server
	ended          chan error                     // receives each server's Serve error
	handler        atomic.Value                   // http.HandlerFunc: the starting handler, then the Router's
	gate           atomic.Pointer[gate.QueryGate] // an unused one, then the Router's
	cancelRequests func()                         // cancels the contexts of all running requests
	closing        sync.Once
	// access holds the log open until the Router does, because the reader of a pipe ends with its last writer.
	access *accesslog.File
}

// Listen opens the ports and checks that the access log is writable, so that a misconfigured node fails before
// it joins a cluster. starting returns the status to report until a Router serves, and must be safe for
// concurrent use. The caller must call Close.
func Listen(ctx context.Context, cfg Config, starting func() Starting, logger *slog.Logger) (_ *Server, err error) {
	cfg.applyDefaults()
	access := accesslog.New(cfg.AccessLog)
	if err := access.Open(); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			access.Close()
		}
	}()
	main, err := listen(ctx, cfg.Address)
	if err != nil {
		return nil, err
	}
	requests, cancelRequests := context.WithCancel(context.WithoutCancel(ctx))
	s := &Server{cfg: cfg, log: logger, main: main.Addr(), access: access, cancelRequests: cancelRequests}
	g := &guard{access: cfg.Access, log: logger}
	g.warnIfExposed(main.Addr())
	s.handler.Store(g.protectStarting(starting))
	s.servers = []*http.Server{s.server(requests, http.HandlerFunc(s.serve))}
	s.servers[0].ConnState = trackIdleness
	s.gate.Store(newGate(cfg))
	main, err = s.queueConnections(main)
	if err != nil {
		return nil, err
	}
	if cfg.Access.TLS != nil {
		main = tls.NewListener(main, cfg.Access.TLS)
	}
	listeners := []net.Listener{main}
	if cfg.DebugAddress != "" {
		debug, err := listen(ctx, cfg.DebugAddress)
		if err != nil {
			main.Close()
			return nil, fmt.Errorf("pprof: %w", err)
		}
		pprofServer := s.server(requests, g.protect(demand{role: auth.Admin, route: "/debug/pprof"}, pprofHandler()))
		pprofServer.WriteTimeout = 0 // the client chooses a profile's duration
		s.servers = append(s.servers, pprofServer)
		listeners = append(listeners, debug)
	}
	if cfg.OnHandler != nil {
		cfg.OnHandler(s.servers[0].Handler)
	}
	s.ended = make(chan error, len(s.servers))
	for i, x := range s.servers {
		s.serving.Go(func() { s.ended <- x.Serve(listeners[i]) })
	}
	return s, nil
}

// Address returns the listen address, including the port that the system chose.
func (s *Server) Address() net.Addr { return s.main }

func (s *Server) serve(w http.ResponseWriter, r *http.Request) {
	s.handler.Load().(http.HandlerFunc)(w, r)
}

// Close waits up to Config.ShutdownTimeout for running requests, then closes all ports and connections.
func (s *Server) Close() {
	s.closing.Do(func() {
		grace, cancel := context.WithTimeout(context.Background(), s.cfg.ShutdownTimeout)
		defer cancel()
		defer s.cancelRequests()
		defer s.access.Close()
		for _, x := range s.servers {
			if err := x.Shutdown(grace); err != nil { // abort the remaining requests
				s.log.Warn("requests cut off at shutdown", "error", err)
				s.cancelRequests()
				x.Close()
			}
		}
		s.serving.Wait()
		s.handler.Store(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			http.Error(w, "the node has stopped", http.StatusServiceUnavailable)
		}))
	})
}

// Run opens the ports and serves until ctx is done. It then waits up to Config.ShutdownTimeout for running
// requests, and closes the ports and the router. It returns nil after an orderly shutdown.
func (r *Router) Run(ctx context.Context) error {
	s, err := Listen(ctx, r.cfg, func() Starting { return Starting{} }, r.log)
	if err != nil {
		return errors.Join(err, r.Close())
	}
	return r.Serve(ctx, s)
}

// Serve is like Run, but uses ports that Listen has already opened.
func (r *Router) Serve(ctx context.Context, s *Server) error {
	defer r.Close()
	defer r.running.Wait()
	defer s.Close()
	if err := errors.Join(r.access.Open(), s.access.Close()); err != nil {
		return err
	}
	serving, stop := context.WithCancel(ctx)
	defer stop()
	r.running.Go(func() { r.recoverFromPeers(serving) })
	r.running.Go(func() { r.misses.Run(serving) })
	r.running.Go(func() { r.activity.Run(serving, r.activityTotals) })
	s.gate.Store(r.gate)
	s.handler.Store(asCluster(r.cfg.ClusterID, r.serve))
	r.log.Info("serving HTTP", "address", s.main.String(), "tls", s.cfg.Access.TLS != nil)
	if r.cfg.OnListen != nil {
		r.cfg.OnListen(s.main)
	}
	select {
	case <-ctx.Done():
		return nil
	case err := <-s.ended:
		return fmt.Errorf("serve HTTP: %w", err)
	}
}

func (s *Server) server(requests context.Context, h http.Handler) *http.Server {
	return &http.Server{
		BaseContext:       func(net.Listener) context.Context { return requests },
		Handler:           h,
		ReadHeaderTimeout: s.cfg.ReadHeaderTimeout,
		ReadTimeout:       s.cfg.ReadTimeout,
		WriteTimeout:      s.cfg.WriteTimeout,
		IdleTimeout:       s.cfg.IdleTimeout,
		MaxHeaderBytes:    64 << 10,
		ErrorLog:          slog.NewLogLogger(s.log.Handler(), slog.LevelDebug),
	}
}

// listen opens a TCP port. Errors with a known cause include the remedy.
func listen(ctx context.Context, address string) (net.Listener, error) {
	var lc net.ListenConfig
	lc.SetMultipathTCP(false) // Go's default makes every new connection cost more, also a plain one
	l, err := lc.Listen(ctx, "tcp", address)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return nil, fmt.Errorf("listen on %s: %w: another process serves there, stop it or choose another port", address, ErrAddressInUse)
	case errors.Is(err, syscall.EACCES):
		return nil, fmt.Errorf("listen on %s: not permitted: ports below 1024 need privileges, choose another one", address)
	case err != nil:
		return nil, fmt.Errorf("listen on %s: %w", address, err)
	}
	return l, nil
}

func pprofHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	mux.HandleFunc("/debug/pprof/cmdline", pprof.Cmdline)
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	return mux
}
