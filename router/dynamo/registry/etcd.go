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

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"
)

const (
	etcdPrefix = "v1/"
	etcdPage   = 500
)

// ErrLeaseLost means that etcd has dropped this process's records. The next Announce gets a new lease.
var ErrLeaseLost = errors.New("the etcd lease was revoked or has expired, or etcd has lost its data")

// etcd keeps each record under v1/BUCKET/NAME. The records that lead to this process have one lease.
type etcd struct {
	etcdClient
	lease     clientv3.LeaseID // 0 = none
	renewed   time.Time
	announced map[Key]Record // as written, with the lease
}

// NewEtcd returns the back end for an etcd cluster. It waits for the cluster only to check a password.
func NewEtcd(cfg EtcdConfig) (Backend, error) {
	e := &etcd{etcdClient: etcdClient{cfg: cfg}, announced: map[Key]Record{}}
	if err := e.connect(nil, listTimeout); err != nil {
		return nil, err
	}
	return e, nil
}

func (*etcd) Moves() bool { return true }

func etcdKey(key Key) string { return etcdPrefix + key.Bucket + "/" + key.Name }

func keyFromEtcd(raw []byte) (key Key, ok bool) {
	key.Bucket, key.Name, _ = strings.Cut(strings.TrimPrefix(string(raw), etcdPrefix), "/")
	return key, matters(key.Bucket, key.Name)
}

func parseEtcd(kv *mvccpb.KeyValue) *Record {
	r := parse(kv.Value)
	r.lease, r.revision = kv.Lease, kv.ModRevision
	return r
}

func (e *etcd) Follow(ctx context.Context, t *Table) error {
	return e.use(func(client *clientv3.Client) error { return followEtcd(ctx, client, t) })
}

// followEtcd ends with the connection. The library would resume the watch at its revision, which means nothing to an
// etcd that was recreated or restored.
func followEtcd(ctx context.Context, client *clientv3.Client, t *Table) error {
	revision, err := listEtcd(ctx, client, t)
	if err != nil {
		return fmt.Errorf("list etcd at %s: %w", strings.Join(client.Endpoints(), ","), err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		client.ActiveConnection().WaitForStateChange(ctx, connectivity.Ready)
		cancel()
	}()
	for changes := range client.Watch(clientv3.WithRequireLeader(ctx), etcdPrefix, clientv3.WithPrefix(), clientv3.WithRev(revision+1)) {
		if err := changes.Err(); err != nil {
			return fmt.Errorf("watch etcd: %w", err)
		}
		records := map[Key]*Record{}
		for _, change := range changes.Events {
			switch key, ok := keyFromEtcd(change.Kv.Key); {
			case !ok:
			case change.Type == clientv3.EventTypeDelete:
				records[key] = nil
			default:
				records[key] = parseEtcd(change.Kv)
			}
		}
		t.update(records)
	}
	return errors.New("the connection to etcd was lost")
}

func listEtcd(ctx context.Context, client *clientv3.Client, t *Table) (revision int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	began, records := time.Now(), map[Key]*Record{}
	for from := etcdPrefix; ; {
		page, err := client.Get(ctx, from, clientv3.WithRange(clientv3.GetPrefixRangeEnd(etcdPrefix)), clientv3.WithLimit(etcdPage), clientv3.WithRev(revision))
		if err != nil {
			return 0, err
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
		for _, kv := range page.Kvs {
			if key, ok := keyFromEtcd(kv.Key); ok {
				records[key] = parseEtcd(kv)
			}
			from = string(kv.Key) + "\x00"
		}
		if !page.More {
			t.replace(records, began)
			return revision, nil
		}
	}
}

func (e *etcd) Announce(ctx context.Context, t *Table, endpoints []*Record, _ []Key) error {
	err := e.use(func(client *clientv3.Client) error { return e.announce(ctx, client, t, endpoints) })
	if errors.Is(err, rpctypes.ErrLeaseNotFound) {
		e.lease = clientv3.NoLease
		if len(endpoints) > 0 && !slices.ContainsFunc(endpoints, func(r *Record) bool { return !t.has(KeyOf(r)) }) {
			t.Relist() // the watch has missed their end; behind a proxy, that is the only sign of lost data
		}
		return ErrLeaseLost
	}
	return err
}

func (e *etcd) announce(ctx context.Context, client *clientv3.Client, t *Table, endpoints []*Record) error {
	if err := e.renew(ctx, client); err != nil {
		return fmt.Errorf("renew the etcd lease: %w", err)
	}
	wanted := map[Key]bool{}
	for _, endpoint := range endpoints {
		key, r := KeyOf(endpoint), *endpoint
		wanted[key], r.lease = true, int64(e.lease)
		if e.announced[key] == r && t.has(key) {
			continue
		}
		e.announced[key] = Record{} // a write that fails may still take effect
		if _, err := client.Do(ctx, put(key, &r)); err != nil {
			return err
		}
		e.announced[key] = r
	}
	for key := range e.announced {
		if wanted[key] {
			continue
		}
		if _, err := client.Delete(ctx, etcdKey(key)); err != nil {
			return err
		}
		delete(e.announced, key)
	}
	return nil
}

func put(key Key, r *Record) clientv3.Op {
	return clientv3.OpPut(etcdKey(key), string(r.encode()), clientv3.WithLease(clientv3.LeaseID(r.lease)))
}

// renew extends the lease, or gets one.
func (e *etcd) renew(ctx context.Context, client *clientv3.Client) error {
	now := time.Now()
	switch {
	case e.lease == clientv3.NoLease:
		granted, err := client.Grant(ctx, e.cfg.LeaseTTL)
		if err != nil {
			return err
		}
		e.lease, e.renewed = granted.ID, now
	case now.Sub(e.renewed) >= time.Duration(e.cfg.LeaseTTL)*time.Second/4:
		if _, err := client.KeepAliveOnce(ctx, e.lease); err != nil {
			return err
		}
		e.renewed = now
	}
	return nil
}

func (e *etcd) Replace(ctx context.Context, key Key, old, next *Record) error {
	revision, change := int64(0), clientv3.OpDelete(etcdKey(key))
	if old != nil {
		revision = old.revision
	}
	if next != nil {
		change = put(key, next)
	}
	return e.use(func(client *clientv3.Client) error {
		result, err := client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(etcdKey(key)), "=", revision)).Then(change).Commit()
		if err == nil && !result.Succeeded {
			return ErrChanged
		}
		return err
	})
}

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
