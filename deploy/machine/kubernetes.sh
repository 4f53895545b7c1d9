#!/usr/bin/env bash
# Starts a Kubernetes cluster of one machine, with the images of image.sh and local volumes.
. "$(dirname "$0")/common.sh"
host=10.77.0.1 dir=/etc/kubernetes
mkdir -p $dir /etc/cni/net.d /root/.kube
cd $dir
daemon() { systemd-run --quiet --unit "$1" --property Delegate=yes --property Restart=always --setenv PATH "$(command -v "$1")" "${@:2}"; }

ip link add machine type bridge
ip address add $host/24 dev machine
ip link set machine up
ip route add default dev machine
echo 1 >/proc/sys/net/ipv4/ip_forward
printf '127.0.0.1 localhost\n%s machine\n' $host >/etc/hosts
printf 'nameserver %s\nsearch cluster.local\n' $host >/etc/resolv.conf

cat >/etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
disable_hugetlb_controller = true
sandbox_image = "localhost/pause:test"
cni.bin_dir = "/usr/lib/cni"
END
cat >/etc/cni/net.d/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "pods", "isDefaultGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "subnet": "10.78.0.0/24"}}]}
END
systemctl restart containerd
for image in kvcluster pause; do ctr -n k8s.io images import /root/$image.tar >/dev/null; done

openssl req -x509 -newkey rsa:2048 -nodes -days 1 -subj /CN=machine -addext "subjectAltName=IP:$host,IP:10.79.0.1" -keyout key.pem -out cert.pem 2>/dev/null
token=$(openssl rand -hex 16) config=/root/.kube/config
echo "$token,admin,1,system:masters" >tokens
cat >$config <<END
{"apiVersion": "v1", "kind": "Config", "current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
 "clusters": [{"name": "c", "cluster": {"server": "https://$host:6443", "certificate-authority": "$dir/cert.pem"}}],
 "users": [{"name": "u", "user": {"token": "$token"}}]}
END
chmod 600 $config
daemon etcd --data-dir /var/lib/etcd --unsafe-no-fsync
daemon kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=$host --advertise-address=$host --authorization-mode=RBAC \
	--feature-gates=PodTopologyLabelsAdmission=true --service-cluster-ip-range=10.79.0.0/24 --kubelet-preferred-address-types=InternalIP \
	--tls-cert-file=$dir/cert.pem --tls-private-key-file=$dir/key.pem --token-auth-file=$dir/tokens \
	--service-account-issuer=https://$host:6443 --service-account-key-file=$dir/key.pem --service-account-signing-key-file=$dir/key.pem
await "the API server is ready" kubectl get --raw /readyz
daemon kube-controller-manager --kubeconfig=$config --secure-port=0 --leader-elect=false \
	--root-ca-file=$dir/cert.pem --service-account-private-key-file=$dir/key.pem
daemon kube-scheduler --kubeconfig=$config --secure-port=0 --leader-elect=false

# The cgroup has no controllers. Anonymous access is for kubectl exec and logs, on the machine's own network.
cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
featureGates: {KubeletInUserNamespace: true}
cgroupDriver: cgroupfs
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
localStorageCapacityIsolation: false
imageGCHighThresholdPercent: 100
clusterDNS: [$host]
clusterDomain: cluster.local
resolvConf: ""
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
END
daemon kubelet --config=$dir/kubelet.yaml --kubeconfig=$config --node-ip=$host --node-labels=topology.kubernetes.io/zone=a
daemon kube-proxy --kubeconfig=$config --feature-gates=KubeletInUserNamespace=true --masquerade-all \
	--conntrack-max-per-core=0 --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0
printf '.:53 {\n bind %s\n kubernetes cluster.local {\n  kubeconfig %s\n }\n}\n' $host $config >Corefile
daemon coredns -conf $dir/Corefile
await "the kubelet is ready" kubectl wait --for condition=Ready node/machine --timeout 5s

for i in $(seq 10); do
	mkdir -p /volumes/$i
	kubectl create -f - >/dev/null <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$i}
spec:
  capacity: {storage: 10Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /volumes/$i}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
END
done
