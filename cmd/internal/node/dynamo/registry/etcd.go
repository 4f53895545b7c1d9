package registry

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	etcdPrefix = "v1/"
	etcdPage   = 500
)

// EtcdConfig says how to reach etcd.
type EtcdConfig struct {
	Endpoints          []string
	Username, Password string
	TLS                *tls.Config
	LeaseTTL           int64 // in seconds
}

// etcd keeps each record under v1/BUCKET/NAME. This process's records have one lease.
type etcd struct {
	client    *clientv3.Client
	ttl       int64
	lease     clientv3.LeaseID // 0 = none
	renewed   time.Time
	announced map[string]clientv3.LeaseID // by key in etcd
}

// NewEtcd returns the back end for an etcd cluster. It waits for the cluster only to check a password.
func NewEtcd(cfg EtcdConfig) (Backend, error) {
	options := clientv3.Config{
		Endpoints: cfg.Endpoints, Username: cfg.Username, Password: cfg.Password, TLS: cfg.TLS, Logger: zap.NewNop(),
		DialKeepAliveTime: 10 * time.Second, DialKeepAliveTimeout: 5 * time.Second,
	}
	if cfg.Username != "" {
		options.DialTimeout = listTimeout
	}
	client, err := clientv3.New(options)
	if err != nil {
		return nil, fmt.Errorf("connect to etcd at %s: %w", strings.Join(cfg.Endpoints, ","), err)
	}
	return &etcd{client: client, ttl: cfg.LeaseTTL, announced: map[string]clientv3.LeaseID{}}, nil
}

func (e *etcd) Close() { e.client.Close() }

func etcdKey(key Key) string { return etcdPrefix + key.Bucket + "/" + key.Name }

func keyFromEtcd(raw []byte) (key Key, ok bool) {
	key.Bucket, key.Name, _ = strings.Cut(strings.TrimPrefix(string(raw), etcdPrefix), "/")
	return key, matters(key.Bucket, key.Name)
}

func (e *etcd) Follow(ctx context.Context, t *Table) error {
	revision, err := e.list(ctx, t)
	if err != nil {
		return fmt.Errorf("list etcd at %s: %w", strings.Join(e.client.Endpoints(), ","), err)
	}
	for changes := range e.client.Watch(clientv3.WithRequireLeader(ctx), etcdPrefix, clientv3.WithPrefix(), clientv3.WithRev(revision+1)) {
		if err := changes.Err(); err != nil {
			return fmt.Errorf("watch etcd: %w", err)
		}
		for _, change := range changes.Events {
			switch key, ok := keyFromEtcd(change.Kv.Key); {
			case !ok:
			case change.Type == clientv3.EventTypeDelete:
				t.set(key, nil)
			default:
				t.set(key, parse(change.Kv.Value))
			}
		}
	}
	return nil
}

func (e *etcd) list(ctx context.Context, t *Table) (revision int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	began, records := time.Now(), map[Key]*Record{}
	for from := etcdPrefix; ; {
		page, err := e.client.Get(ctx, from, clientv3.WithRange(clientv3.GetPrefixRangeEnd(etcdPrefix)), clientv3.WithLimit(etcdPage), clientv3.WithRev(revision))
		if err != nil {
			return 0, err
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
		for _, kv := range page.Kvs {
			if key, ok := keyFromEtcd(kv.Key); ok {
				records[key] = parse(kv.Value)
			}
			from = string(kv.Key) + "\x00"
		}
		if !page.More {
			t.replace(records, began)
			return revision, nil
		}
	}
}

func (e *etcd) Announce(ctx context.Context, t *Table, endpoints []*Record) error {
	if err := e.renew(ctx); err != nil {
		return fmt.Errorf("renew the etcd lease: %w", err)
	}
	wanted := map[string]bool{}
	for _, r := range endpoints {
		key := Key{Bucket: endpointBucket, Name: r.Key()}
		wanted[etcdKey(key)] = true
		if e.announced[etcdKey(key)] == e.lease && t.has(key) {
			continue
		}
		e.announced[etcdKey(key)] = clientv3.NoLease // a write that fails may still take effect
		if _, err := e.client.Put(ctx, etcdKey(key), string(r.encode()), clientv3.WithLease(e.lease)); err != nil {
			return err
		}
		e.announced[etcdKey(key)] = e.lease
	}
	for key := range e.announced {
		if wanted[key] {
			continue
		}
		if _, err := e.client.Delete(ctx, key); err != nil {
			return err
		}
		delete(e.announced, key)
	}
	return nil
}

// renew extends the lease, or gets a new one if it has expired.
func (e *etcd) renew(ctx context.Context) error {
	now := time.Now()
	if e.lease != clientv3.NoLease {
		if now.Sub(e.renewed) < time.Duration(e.ttl)*time.Second/4 {
			return nil
		}
		switch _, err := e.client.KeepAliveOnce(ctx, e.lease); {
		case err == nil:
			e.renewed = now
			return nil
		case !errors.Is(err, rpctypes.ErrLeaseNotFound):
			return err
		}
	}
	granted, err := e.client.Grant(ctx, e.ttl)
	if err == nil {
		e.lease, e.renewed = granted.ID, now
	}
	return err
}

func (e *etcd) Remove(ctx context.Context, key Key) error {
	_, err := e.client.Delete(ctx, etcdKey(key))
	return err
}
