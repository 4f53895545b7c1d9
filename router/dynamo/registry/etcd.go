package registry

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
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
