package registry

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// EtcdConfig says how to reach etcd.
type EtcdConfig struct {
	Endpoints          []string
	Username, Password string
	TLS                *tls.Config
	LeaseTTL           int64 // in seconds
}

const connectTimeout = 5 * time.Second

// etcdClient is a client that is replaced when its login has ended. The library would log in again with the old
// token attached, which etcd 3.4 refuses. It is safe for concurrent use.
type etcdClient struct {
	cfg     EtcdConfig
	current atomic.Pointer[clientv3.Client]
}

// connect replaces old, unless another goroutine has. It waits for etcd only to check a password.
func (c *etcdClient) connect(old *clientv3.Client, timeout time.Duration) error {
	retry := backoff.DefaultConfig
	retry.MaxDelay = retryEvery // by default, the return of etcd may go unnoticed for two minutes
	options := clientv3.Config{
		Endpoints: c.cfg.Endpoints, Username: c.cfg.Username, Password: c.cfg.Password, TLS: c.cfg.TLS, Logger: zap.NewNop(),
		DialKeepAliveTime: 2 * connectTimeout, DialKeepAliveTimeout: connectTimeout,
		DialOptions: []grpc.DialOption{
			grpc.WithChainUnaryInterceptor(failRefusedLogin),
			grpc.WithConnectParams(grpc.ConnectParams{Backoff: retry, MinConnectTimeout: connectTimeout}),
		},
	}
	if c.cfg.Username != "" {
		options.DialTimeout = timeout
	}
	client, err := clientv3.New(options)
	switch {
	case err != nil:
		return fmt.Errorf("connect to etcd at %s: %w", strings.Join(c.cfg.Endpoints, ","), err)
	case !c.current.CompareAndSwap(old, client):
		client.Close()
	case old != nil:
		old.Close()
	}
	return nil
}

// use calls fn, and once more with a new client if the login has ended.
func (c *etcdClient) use(fn func(*clientv3.Client) error) error {
	client := c.current.Load()
	err := fn(client)
	if err == nil || c.cfg.Username == "" || !loginEnded(err) {
		return err
	}
	if failure := c.connect(client, connectTimeout); failure != nil {
		return errors.Join(err, failure)
	}
	return fn(c.current.Load())
}

// failRefusedLogin hides the type of that error. The library would respond with further logins until its deadline.
func failRefusedLogin(ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	err := invoke(ctx, method, request, reply, conn, options...)
	if err != nil && strings.HasSuffix(method, "/Authenticate") && loginEnded(err) {
		return fmt.Errorf("log in again: %v", err)
	}
	return err
}

// loginEnded compares texts, because a watch gives its reason only as one.
func loginEnded(err error) bool {
	return slices.ContainsFunc([]error{rpctypes.ErrInvalidAuthToken, rpctypes.ErrAuthOldRevision, rpctypes.ErrUserEmpty},
		func(cause error) bool { return strings.Contains(err.Error(), cause.Error()) })
}

func (c *etcdClient) Close() { c.current.Load().Close() }
