//go:build ondemand

package deploy

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

const apiServer = "https://127.0.0.1:6443"

type object = map[string]any

// controlPlane is a real etcd, API server and controller manager. One certificate serves the
// API server and the chart.
type controlPlane struct {
	*testing.T
	dir, token, admin string // admin is a kubeconfig
	cert, key         []byte
	http              *http.Client
}

func startControlPlane(t *testing.T, names ...string) *controlPlane {
	c := &controlPlane{T: t, dir: t.TempDir(), token: rand.Text()}
	t.Cleanup(c.printLogs)
	c.makeCertificate(names)
	cert, key := c.write("tls.crt", c.cert), c.write("tls.key", c.key)
	c.admin = c.kubeconfig("admin", "default", c.token)
	c.spawn("etcd", nil, "etcd", "--data-dir", c.dir+"/etcd", "--listen-client-urls", "http://127.0.0.1:2379",
		"--advertise-client-urls", "http://127.0.0.1:2379", "--listen-peer-urls", "http://127.0.0.1:2380")
	c.spawn("apiserver", nil, "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
		"--endpoint-reconciler-type=none", "--disable-admission-plugins=ServiceAccount", "--authorization-mode=RBAC",
		"--feature-gates=PodTopologyLabelsAdmission=true", "--service-cluster-ip-range=10.0.0.0/24",
		"--tls-cert-file="+cert, "--tls-private-key-file="+key, "--service-account-issuer="+apiServer,
		"--service-account-key-file="+key, "--service-account-signing-key-file="+key,
		"--token-auth-file="+c.write("tokens", []byte(c.token+",admin,1,system:masters\n")))
	c.poll("the API server is ready", func() error { _, err := c.send("GET", apiServer+"/readyz", c.token, nil, nil); return err })
	c.spawn("controllers", nil, "kube-controller-manager", "--kubeconfig="+c.admin, "--secure-port=0", "--leader-elect=false",
		"--controllers=statefulset,deployment,replicaset,disruption,garbagecollector")
	return c
}

func (c *controlPlane) check(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c *controlPlane) makeCertificate(names []string) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	c.check(err)
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "test"}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour), IsCA: true, BasicConstraintsValid: true,
		DNSNames: names, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
	}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	c.check(err)
	private, err := x509.MarshalECPrivateKey(key)
	c.check(err)
	c.cert, c.key = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: private})
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(c.cert)
	// Nodes trust 127.0.0.1, from which neither probes nor Prometheus would call.
	remote := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 3, 1)}}
	c.http = &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{DialContext: remote.DialContext, TLSClientConfig: &tls.Config{RootCAs: roots, ServerName: "127.0.0.1"}}}
}

func (c *controlPlane) write(name string, data []byte) string {
	path := filepath.Join(c.dir, name)
	c.check(os.MkdirAll(filepath.Dir(path), 0o700))
	c.check(os.WriteFile(path, data, 0o600))
	return path
}

func (c *controlPlane) kubeconfig(name, namespace, token string) string {
	return c.write(name+".kubeconfig", fmt.Appendf(nil, `{"current-context":"c","contexts":[{"name":"c","context":{"cluster":"c","user":"u","namespace":%q}}],
"clusters":[{"name":"c","cluster":{"server":%q,"certificate-authority":%q}}],"users":[{"name":"u","user":{"token":%q}}]}`, namespace, apiServer, c.dir+"/tls.crt", token))
}

// process is a child that ends with the test.
type process struct {
	*exec.Cmd
	done chan struct{}
}

func (c *controlPlane) spawn(name string, env []string, program string, args ...string) *process {
	log, err := os.OpenFile(filepath.Join(c.dir, name+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	c.check(err)
	defer log.Close()
	p := &process{exec.Command(program, args...), make(chan struct{})}
	p.Env, p.Stdout, p.Stderr = append([]string{"HOME=" + c.dir}, env...), log, log
	p.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	c.check(p.Start())
	go func() { _ = p.Wait(); close(p.done) }()
	c.Cleanup(p.kill)
	return p
}

func (p *process) kill() {
	_ = p.Process.Kill()
	<-p.done
}

// succeeds waits for a process that should end at once.
func (p *process) succeeds() bool {
	defer time.AfterFunc(time.Minute, p.kill).Stop()
	<-p.done
	return p.ProcessState.Success()
}

func (p *process) exited() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

func (c *controlPlane) log(name string) string {
	text, _ := os.ReadFile(filepath.Join(c.dir, name+".log"))
	return string(text)
}

func (c *controlPlane) printLogs() {
	if !c.Failed() {
		return
	}
	logs, _ := filepath.Glob(c.dir + "/*.log")
	for _, path := range logs {
		name := strings.TrimSuffix(filepath.Base(path), ".log")
		text := c.log(name)
		c.Logf("%s:\n%s", name, text[max(0, len(text)-2500):])
	}
}

// send makes a JSON request. A status of 300 or more is also an error.
func (c *controlPlane) send(method, url, token string, body, out any) (status int, err error) {
	var payload []byte
	if body != nil {
		payload, err = json.Marshal(body)
		c.check(err)
	}
	req, err := http.NewRequest(method, url, bytes.NewReader(payload))
	c.check(err)
	req.Header.Set("Content-Type", "application/json")
	if method == "PATCH" {
		req.Header.Set("Content-Type", "application/merge-patch+json")
	}
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	res, err := c.http.Do(req)
	if err != nil {
		return 0, err
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if res.StatusCode >= 300 {
		err = fmt.Errorf("%s %s: %s: %s", method, url, res.Status, text)
	} else if err == nil && out != nil {
		err = json.Unmarshal(text, out)
	}
	return res.StatusCode, err
}

// api makes a request as the administrator.
func (c *controlPlane) api(method, path string, body, out any) {
	c.Helper()
	_, err := c.send(method, apiServer+path, c.token, body, out)
	c.check(err)
}

func (c *controlPlane) serviceAccountToken(namespace, name string) string {
	var response struct{ Status struct{ Token string } }
	c.api("POST", "/api/v1/namespaces/"+namespace+"/serviceaccounts/"+name+"/token", object{}, &response)
	return response.Status.Token
}

func (c *controlPlane) secret(namespace, name string) map[string][]byte {
	var secret struct{ Data map[string][]byte }
	c.api("GET", "/api/v1/namespaces/"+namespace+"/secrets/"+name, nil, &secret)
	return secret.Data
}

func (c *controlPlane) helm(args ...string) (string, error) {
	cmd := exec.Command("helm", append(args, "--kubeconfig", c.admin)...)
	cmd.Env = []string{"HOME=" + c.dir}
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("helm %q: %w\n%s", args, err, out)
	}
	return string(out), err
}

func (c *controlPlane) poll(what string, condition func() error) {
	c.Helper()
	for start := time.Now(); ; time.Sleep(500 * time.Millisecond) {
		err := condition()
		if err == nil {
			c.Logf("%5.1f s  %s", time.Since(start).Seconds(), what)
			return
		}
		if time.Since(start) > 2*time.Minute {
			c.Fatalf("timed out waiting until %s: %v", what, err)
		}
	}
}
