#!/usr/bin/env bash
# Installs the unit as deploy/README.md says, beside two more nodes. It restarts the node, kills it, and lets it leave.
# Then it restarts a proxy in the same unit under traffic.
. "$(dirname "$0")/common.sh"
for i in 1 2 3; do ip address add 10.0.0.$i/32 dev lo; done
useradd --system --no-create-home --shell /usr/sbin/nologin kvcluster
install -D -m 0644 deploy/node.env /etc/kvcluster/node.env
install -m 0644 deploy/kvcluster.service /etc/systemd/system/
openssl rand -hex 32 >/root/cluster.key
install -m 0400 -o kvcluster /root/cluster.key /etc/kvcluster/cluster.key
systemctl daemon-reload && systemctl enable --quiet --now kvcluster
for i in 2 3; do
	systemd-run --quiet --unit n$i --property EnvironmentFile=/etc/kvcluster/node.env \
		kvcluster serve --name n$i --host 10.0.0.$i --listen 10.0.0.$i:8090 --data /var/lib/n$i
done

# has N HOST succeeds if the node at HOST is ready, and sees N members and all replicas.
has() {
	kvcluster status --server "$2" --key-file /root/cluster.key --json | python3 -c '
import json, sys
status, n = json.load(sys.stdin), int(sys.argv[1])
cluster = status["cluster"]
sys.exit(0 if status["ready"] and cluster["members"] == cluster["alive"] == n and not cluster["unready_partitions"] else str(cluster))' "$1"
}
await "three nodes run under systemd" has 3 10.0.0.1
systemctl restart kvcluster
await "the unit has restarted" has 3 10.0.0.1
systemctl kill --signal KILL kvcluster
await "systemd has restarted the killed node" has 3 10.0.0.1
echo KVCLUSTER_LEAVE_ON_SHUTDOWN=true >>/etc/kvcluster/node.env
systemctl restart kvcluster
await "the unit has its new setting" has 3 10.0.0.1
systemctl disable --quiet --now kvcluster
await "the node has left at shutdown" has 2 10.0.0.2
[ "$(systemctl show --value --property Result kvcluster)" = success ]
systemctl stop n2 n3
for i in 1 2 3; do ip address delete 10.0.0.$i/32 dev lo; done

install -m 0644 deploy/kvcluster.socket /etc/systemd/system/
systemctl daemon-reload
e2e.test -test.run '^TestUnitRestartsFailNoRequest$' -test.v -systemd
