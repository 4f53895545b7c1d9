package router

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
)

// ErrAddressInUse is wrapped by Run's error when something else listens on the port.
var ErrAddressInUse = errors.New("port in use")

// Server is the open ports of a node. It serves from the beginning: as long as there is no
// Router, which may take until others have started, it says what the node waits for.
type Server struct {
	cfg     Config
	log     *slog.Logger
	main    net.Addr
	servers []*http.Server
	serving sync.WaitGroup
	ended   chan error   // of each server, once
	handler atomic.Value // http.HandlerFunc
	giveUp  func()       // tells requests that still wait for something
	closing sync.Once
}

// Listen opens the ports and sees whether the access log can be written, so that a node
// finds out what it lacks before it becomes a member of a cluster. waits, which may be
// called from any goroutine, is what the node says of itself until a Router serves. Close
// must be called.
func Listen(ctx context.Context, cfg Config, waits func() Starting, logger *slog.Logger) (*Server, error) {
	cfg.applyDefaults()
	access := newAccessLog(cfg)
	if err := errors.Join(access.reopen(), access.close()); err != nil {
		return nil, err
	}
	main, err := listen(ctx, cfg.Address)
	if err != nil {
		return nil, err
	}
	requests, giveUp := context.WithCancel(context.WithoutCancel(ctx))
	s := &Server{cfg: cfg, log: logger, main: main.Addr(), giveUp: giveUp}
	g := &guard{access: cfg.Access, log: logger}
	g.warnIfExposed(main.Addr())
	s.handler.Store(g.protectStarting(startingHandler(waits)))
	if cfg.Access.TLS != nil {
		main = tls.NewListener(main, cfg.Access.TLS)
	}
	listeners := []net.Listener{main}
	s.servers = []*http.Server{s.server(requests, http.HandlerFunc(s.serve))}
	if cfg.DebugAddress != "" {
		debug, err := listen(ctx, cfg.DebugAddress)
		if err != nil {
			main.Close()
			return nil, fmt.Errorf("pprof: %w", err)
		}
		pprofServer := s.server(requests, g.protect("/debug/pprof", roleAdmin, pprofHandler()))
		pprofServer.WriteTimeout = 0 // a profile takes as long as it is asked to
		s.servers, listeners = append(s.servers, pprofServer), append(listeners, debug)
	}
	s.ended = make(chan error, len(s.servers))
	for i, x := range s.servers {
		s.serving.Go(func() { s.ended <- x.Serve(listeners[i]) })
	}
	return s, nil
}

// Address returns where it listens, with the port that the system chose.
func (s *Server) Address() net.Addr { return s.main }

func (s *Server) serve(w http.ResponseWriter, r *http.Request) {
	s.handler.Load().(http.HandlerFunc)(w, r)
}

// Close lets requests that are running finish for a while and closes everything.
func (s *Server) Close() {
	s.closing.Do(func() {
		grace, cancel := context.WithTimeout(context.Background(), s.cfg.ShutdownTimeout)
		defer cancel()
		defer s.giveUp()
		for _, x := range s.servers {
			if err := x.Shutdown(grace); err != nil { // cut off what is still running
				s.log.Warn("requests cut off at shutdown", "error", err)
				s.giveUp()
				x.Close()
			}
		}
		s.serving.Wait()
	})
}

// Run opens the ports and serves until ctx is done, then lets requests that are running
// finish for a while and closes everything. It returns nil after an orderly end.
func (r *Router) Run(ctx context.Context) error {
	s, err := Listen(ctx, r.cfg, func() Starting { return Starting{} }, r.log)
	if err != nil {
		return errors.Join(err, r.Close())
	}
	return r.Serve(ctx, s)
}

// Serve is Run at ports that are open.
func (r *Router) Serve(ctx context.Context, s *Server) error {
	defer r.Close()
	defer r.running.Wait()
	defer s.Close()
	if err := r.access.reopen(); err != nil {
		return err
	}
	recovering, stopRecovery := context.WithCancel(ctx)
	defer stopRecovery()
	r.running.Go(func() { r.recoverFromPeers(recovering) })
	s.handler.Store(http.HandlerFunc(r.serve))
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

// listen opens a port; the error says what an operator can do about it.
func listen(ctx context.Context, address string) (net.Listener, error) {
	var lc net.ListenConfig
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
