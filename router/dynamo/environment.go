package dynamo

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"k8s.io/client-go/rest"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/dynamo/registry"
)

// Environment returns the value of one of Dynamo's variables, or "".
type Environment func(name string) string

// NoEventsRemedy explains why frontends with --no-router-kv-events cannot be served.
const NoEventsRemedy = "kvcluster indexes KV events, and cannot predict caches from routing decisions; turn the workers' events on and remove --no-router-kv-events, or keep Dynamo's indexer"

// Value returns a variable without surrounding white space. It is not for names, paths or secrets.
func (e Environment) Value(name string) string { return strings.TrimSpace(e(name)) }

func (e Environment) is(name string, values ...string) bool {
	return slices.Contains(values, strings.ToLower(e.Value(name)))
}

func (e Environment) on(name string) bool { return e.is(name, "1", "true", "on", "yes") }

// Check refuses the settings under which Dynamo's frontends would get errors or no scores.
func (e Environment) Check() (err error) {
	refuse := func(name string, set bool, remedy string) {
		if set {
			err = errors.Join(err, fmt.Errorf("%s=%q is not supported: %s", name, e(name), remedy))
		}
	}
	const everywhere = " here and on Dynamo's frontends and workers"
	const shared = "a node cannot subscribe to single workers there; "
	refuse("DYN_EVENT_PLANE", !e.is("DYN_EVENT_PLANE", "", "zmq"), shared+"set it to zmq"+everywhere)
	refuse("DYN_ZMQ_BROKER_URL", e("DYN_ZMQ_BROKER_URL") != "", shared+"unset it"+everywhere)
	refuse("DYN_ZMQ_BROKER_ENABLED", e.on("DYN_ZMQ_BROKER_ENABLED"), shared+"unset it"+everywhere)
	for _, name := range []string{"DYN_REQUEST_PLANE", "DYN_RESPONSE_PLANE"} {
		refuse(name, !e.is(name, "", "tcp"), "set it to tcp"+everywhere)
	}
	for _, name := range []string{"DYN_TCP_TLS_CERT_PATH", "DYN_TCP_TLS_KEY_PATH", "DYN_TCP_TLS_CA_CERT_PATH", "DYN_TCP_TLS_CLIENT_CERT_PATH"} {
		refuse(name, e(name) != "", "unset DYN_TCP_TLS_*"+everywhere)
	}
	refuse("DYN_TCP_TLS_INSECURE", e.on("DYN_TCP_TLS_INSECURE"), "unset DYN_TCP_TLS_*"+everywhere)
	refuse("DYN_ROUTER_USE_KV_EVENTS", e.is("DYN_ROUTER_USE_KV_EVENTS", "0", "false", "off", "no"), NoEventsRemedy)
	return err
}

// Serves selects namespaces as Dynamo's frontend does, and adds the generations of DYN_NAMESPACE.
func (e Environment) Serves(namespace string) bool {
	prefix := e("DYN_NAMESPACE_PREFIX")
	name := cmp.Or(prefix, e("DYN_NAMESPACE"))
	switch {
	case name == "" || name == "dynamo":
		return true
	case prefix != "" && !e.on("DYN_NAMESPACE_PREFIX_STRICT"):
		return strings.HasPrefix(namespace, name)
	}
	return namespace == name || api.DeploymentOf(namespace) == name
}

// With returns the environment with another value for one variable.
func (e Environment) With(name, value string) Environment {
	return func(asked string) string {
		if asked == name {
			return value
		}
		return e(asked)
	}
}

// Listen opens the port for queries, and returns the address to announce.
func (e Environment) Listen() (net.Listener, netip.AddrPort, error) {
	port, err := strconv.ParseUint(cmp.Or(e.Value("DYN_TCP_RPC_PORT"), "0"), 10, 16)
	if err != nil {
		return nil, netip.AddrPort{}, fmt.Errorf("invalid DYN_TCP_RPC_PORT %q: expected a port number", e("DYN_TCP_RPC_PORT"))
	}
	host := e.Value("DYN_TCP_RPC_HOST")
	bind, err := netip.ParseAddr(strings.Trim(host, "[]"))
	announced := bind
	if err != nil || bind.IsUnspecified() {
		if bind.IsValid() {
			host = ""
		}
		if announced, err = addressOf(host); err != nil {
			return nil, netip.AddrPort{}, fmt.Errorf("invalid DYN_TCP_RPC_HOST %q: expected an IP address or a network interface: %w", host, err)
		}
	}
	l, err := net.Listen("tcp", netip.AddrPortFrom(cmp.Or(bind, announced), uint16(port)).String())
	if err != nil {
		return nil, netip.AddrPort{}, fmt.Errorf("%w; check DYN_TCP_RPC_HOST, and --rpc-port or DYN_TCP_RPC_PORT, where 0 means a free port", err)
	}
	return l, netip.AddrPortFrom(announced, uint16(l.Addr().(*net.TCPAddr).Port)), nil
}

// addressOf returns the first address of an interface, or of any that is running. It prefers IPv4, and takes
// loopback last.
func addressOf(name string) (netip.Addr, error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return netip.Addr{}, err
	}
	var found []netip.Addr
	for _, i := range interfaces {
		if name != "" && i.Name != name || i.Flags&net.FlagRunning == 0 {
			continue
		}
		addresses, _ := i.Addrs() // an interface may have vanished
		for _, a := range addresses {
			if p, err := netip.ParsePrefix(a.String()); err == nil && !p.Addr().IsLinkLocalUnicast() {
				found = append(found, p.Addr())
			}
		}
	}
	if len(found) == 0 {
		return netip.Addr{}, errors.New("no such interface has an address")
	}
	cost := func(a netip.Addr) int {
		if a.IsLoopback() {
			return 128 + a.BitLen()
		}
		return a.BitLen()
	}
	return slices.MinFunc(found, func(a, b netip.Addr) int { return cost(a) - cost(b) }), nil
}

// Backend opens the discovery that DYN_DISCOVERY_BACKEND names, and describes it.
func (e Environment) Backend(kubeconfig func() (*rest.Config, string, error)) (b registry.Backend, where string, err error) {
	switch kind := cmp.Or(e.Value("DYN_DISCOVERY_BACKEND"), "etcd"); kind {
	case "file":
		root := cmp.Or(e("DYN_FILE_KV"), filepath.Join(os.TempDir(), "dynamo_store_kv"))
		return registry.NewFiles(root), "files in " + root, nil
	case "etcd":
		cfg, err := e.etcd()
		if err == nil {
			b, err = registry.NewEtcd(cfg)
		}
		return b, "etcd at " + strings.Join(cfg.Endpoints, ","), err
	case "kubernetes":
		pod, err := e.pod()
		if err != nil {
			return nil, "", err
		}
		kube, namespace, err := kubeconfig()
		if err != nil {
			return nil, "", fmt.Errorf("load the Kubernetes configuration: %w", err)
		}
		pod.Namespace = cmp.Or(pod.Namespace, namespace)
		b, err = registry.NewKubernetes(kube, pod)
		return b, "the Kubernetes namespace " + pod.Namespace, err
	default:
		return nil, "", fmt.Errorf("invalid DYN_DISCOVERY_BACKEND %q: expected etcd, kubernetes or file", kind)
	}
}

// LeaseTTL returns the seconds of an etcd lease. Like Dynamo, it returns the default with the error for a bad value.
func (e Environment) LeaseTTL() (int64, error) {
	const usual = 30
	ttl, err := strconv.ParseInt(cmp.Or(e.Value("ETCD_LEASE_TTL"), strconv.Itoa(usual)), 10, 32)
	if err != nil || ttl < 1 {
		return usual, fmt.Errorf("ETCD_LEASE_TTL=%q is not a number of seconds above 0, so %d applies, as in Dynamo", e("ETCD_LEASE_TTL"), usual)
	}
	return ttl, nil
}

func (e Environment) etcd() (cfg registry.EtcdConfig, err error) {
	for endpoint := range strings.SplitSeq(cmp.Or(e.Value("ETCD_ENDPOINTS"), "http://localhost:2379"), ",") {
		cfg.Endpoints = append(cfg.Endpoints, strings.TrimSpace(endpoint))
	}
	cfg.Username, cfg.Password = e("ETCD_AUTH_USERNAME"), e("ETCD_AUTH_PASSWORD")
	cfg.LeaseTTL, _ = e.LeaseTTL()
	if e("ETCD_AUTH_CA") == "" {
		return cfg, nil
	}
	cfg.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
	if !cfg.TLS.RootCAs.AppendCertsFromPEM([]byte(e("ETCD_AUTH_CA"))) {
		return cfg, errors.New("invalid ETCD_AUTH_CA: expected the PEM text of a certificate, as Dynamo does, and not a path")
	}
	if certificate := e("ETCD_AUTH_CLIENT_CERT"); certificate != "" {
		pair, err := tls.X509KeyPair([]byte(certificate), []byte(e("ETCD_AUTH_CLIENT_KEY")))
		if err != nil {
			return cfg, fmt.Errorf("invalid ETCD_AUTH_CLIENT_CERT or ETCD_AUTH_CLIENT_KEY: expected PEM text: %w", err)
		}
		cfg.TLS.Certificates = []tls.Certificate{pair}
	}
	return cfg, nil
}

func (e Environment) pod() (registry.Pod, error) {
	pod := registry.Pod{Namespace: e("POD_NAMESPACE"), Name: e("POD_NAME"), UID: e("POD_UID")}
	if pod.Name == "" || pod.UID == "" {
		return pod, errors.New("DYN_DISCOVERY_BACKEND=kubernetes needs POD_NAME and POD_UID; set them from metadata.name and metadata.uid")
	}
	switch mode := cmp.Or(e.Value("DYN_KUBE_DISCOVERY_MODE"), "pod"); mode {
	case "pod":
	case "container":
		pod.Container = cmp.Or(e("CONTAINER_NAME"), "main")
	default:
		return pod, fmt.Errorf("invalid DYN_KUBE_DISCOVERY_MODE %q: expected pod or container", mode)
	}
	return pod, nil
}
