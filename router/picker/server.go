// Package picker is the endpoint picker of the Gateway API Inference Extension: an Envoy
// external processor that tells a gateway which engine package routing chose.
// That package's comment has the stages of the choice, which package proxy shares.
//
// A gateway opens one gRPC stream per HTTP request (exchange.go), and may show the response on it (response.go).
// The picker never ends a stream before the gateway does, because Envoy then drops response chunks.
package picker

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/budget"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// Config configures a Server. Every duration except DrainDelay and Drain must be positive.
type Config struct {
	routing.Config
	TLS        *tls.Config   // nil = plain text
	Fallbacks  int           // endpoints listed after the chosen one
	MaxStreams int           // requests in progress
	DrainDelay time.Duration // for gateways to notice a shutdown, while new requests are still served
	Drain      time.Duration // the limit of routing.Core.Drain
	// Replaced is closed when the next process has the ports, which ends DrainDelay. It may be nil.
	Replaced <-chan struct{}
	// RequestTimeout is the time in which a request's headers and body must arrive.
	RequestTimeout time.Duration
	// UnobservedFor is how long a request stays booked if the gateway does not report its end.
	UnobservedFor time.Duration
	// Keepalive is the interval and the timeout of pings, which detect a vanished gateway.
	Keepalive time.Duration
	// GatewayAuth says that the gateway authenticates every client, so the picker checks no key.
	GatewayAuth bool
}

// Defaults returns the default configuration for an index, without TLS.
func Defaults(index string) Config {
	return Config{
		Config:         routing.Defaults(index),
		MaxStreams:     10000,
		DrainDelay:     5 * time.Second,
		RequestTimeout: time.Minute,
		UnobservedFor:  10 * time.Second,
		Keepalive:      15 * time.Second,
	}
}

// Server is an endpoint picker for the engines of one routing group.
type Server struct {
	extprocv3.UnimplementedExternalProcessorServer
	cfg      Config
	log      *slog.Logger
	core     *routing.Core
	front    *routing.Front
	streams  atomic.Int64
	draining atomic.Bool
}

// New returns a server. It does no I/O.
func New(cfg Config, log *slog.Logger) (*Server, error) {
	core, err := routing.New(cfg.Config, log)
	if err != nil {
		return nil, err
	}
	front, err := routing.NewFront(core, routing.FrontConfig{Gateway: true, GatewayAuth: cfg.GatewayAuth})
	if err != nil {
		return nil, err
	}
	return &Server{cfg: cfg, log: log, core: core, front: front}, nil
}

// Monitoring returns a handler of /metrics, /health, /ready and /load.
func (s *Server) Monitoring() http.Handler {
	mux := s.core.PrivateMonitoring()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/ready" && s.draining.Load() {
			request.NewError(http.StatusServiceUnavailable, "draining", "the picker is shutting down").Write(w)
			return
		}
		mux.ServeHTTP(w, r)
	})
}

// Serve serves the picker and gRPC health on l until ctx ends, then drains. If health is not
// nil, it also serves gRPC health there, in plain text as the kubelet requires.
func (s *Server) Serve(ctx context.Context, l, health net.Listener) error {
	if err := checkStreams(readerOf); err != nil {
		return err
	}
	defer s.core.Start()()
	defer s.core.Report("picker", l.Addr())()
	picker := grpc.NewServer(s.grpcOptions()...)
	probes := grpc.NewServer()
	failed := make(chan error, 2)
	defer picker.Stop()
	defer probes.Stop()
	extprocv3.RegisterExternalProcessorServer(picker, s)
	healthv1.RegisterHealthServer(picker, healthService{server: s})
	healthv1.RegisterHealthServer(probes, healthService{server: s})
	go func() { failed <- picker.Serve(l) }()
	if health != nil {
		go func() {
			failed <- probes.Serve(health)
			probes.GracefulStop() // once the port is closed, a gateway's next check must reach the next process
		}()
	}
	select {
	case err := <-failed:
		if ctx.Err() == nil {
			return fmt.Errorf("serve picker: %w", err)
		}
	case <-ctx.Done():
	}
	s.drain(picker)
	// The drain of an idle picker ends at once, and Stop would then fail a health check that is under way.
	defer time.AfterFunc(lastProbeWait, probes.Stop).Stop()
	probes.GracefulStop()
	return nil
}

// lastProbeWait bounds the wait for the last health checks, because a client may keep its connection open.
const lastProbeWait = time.Second

func (s *Server) grpcOptions() []grpc.ServerOption {
	options := []grpc.ServerOption{
		grpc.StaticStreamWindowSize(streamWindow),
		grpc.StaticConnWindowSize(64 * streamWindow),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: s.cfg.Keepalive, Timeout: s.cfg.Keepalive}),
		// The default closes the connection of a gateway that pings more than once in five minutes.
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 100 * time.Millisecond, PermitWithoutStream: true}),
	}
	if s.cfg.TLS != nil {
		options = append(options, grpc.Creds(credentials.NewTLS(s.cfg.TLS)))
	}
	return options
}

// drain keeps serving for Config.DrainDelay, and then lets the remaining requests finish.
func (s *Server) drain(picker *grpc.Server) {
	s.log.Info("picker draining", "requests", s.streams.Load())
	select {
	case <-s.cfg.Replaced: // the address stays ready
	default:
		s.draining.Store(true)
	}
	select {
	case <-time.After(s.cfg.DrainDelay):
	case <-s.cfg.Replaced:
	}
	finished := make(chan struct{})
	go func() {
		defer close(finished)
		picker.GracefulStop()
	}()
	s.core.Drain(s.cfg.Drain, finished, func() { go picker.Stop() })
}

var errRequestTimeout = status.Error(codes.DeadlineExceeded, "the request's headers or body did not arrive in time")

// Process implements extprocv3.ExternalProcessorServer.
func (s *Server) Process(stream extprocv3.ExternalProcessor_ProcessServer) error {
	streams := s.streams.Add(1)
	defer s.streams.Add(-1)
	timeout := time.NewTimer(s.cfg.RequestTimeout)
	defer timeout.Stop()
	x := &exchange{
		server: s,
		stream: stream,
		shed:   streams > int64(s.cfg.MaxStreams),
		routed: func() { timeout.Stop() },
	}
	// Only returning from here interrupts a blocked read or Send.
	done := make(chan error, 1)
	go func() { done <- x.run() }()
	select {
	case <-timeout.C:
		x.refusal.Store(budget.ErrSlowBody)
		s.front.Refused(budget.ErrSlowBody)
		return errRequestTimeout
	case err := <-done:
		if errors.Is(err, errResponded) {
			return nil
		}
		return err
	}
}

// healthService has no Watch, whose streams would hold up a graceful stop.
type healthService struct {
	healthv1.UnimplementedHealthServer
	server *Server
}

// Check reports ready without a worker: the picker's 503 is then the right response.
func (h healthService) Check(ctx context.Context, req *healthv1.HealthCheckRequest) (*healthv1.HealthCheckResponse, error) {
	serving := healthv1.HealthCheckResponse_SERVING
	switch req.GetService() {
	case "liveness":
	case "", "readiness", extprocv3.ExternalProcessor_ServiceDesc.ServiceName:
		h.server.core.AwaitStart(ctx) // or a gateway would drop a picker that restarts
		if h.server.draining.Load() || !h.server.core.Started() {
			serving = healthv1.HealthCheckResponse_NOT_SERVING
		}
	default:
		return nil, status.Error(codes.NotFound, "unknown service; use liveness or readiness")
	}
	return &healthv1.HealthCheckResponse{Status: serving}, nil
}

// SelfSigned returns a TLS configuration with a new certificate. Several gateways always
// speak TLS to a picker without verifying it. Envoy does not accept Ed25519 by default.
func SelfSigned() (*tls.Config, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		Subject:     pkix.Name{CommonName: "kvcluster picker"},
		NotBefore:   time.Now().Add(-time.Hour),
		NotAfter:    time.Now().AddDate(10, 0, 0),
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	return &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}, nil
}
