//go:build ondemand

package deploy

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// podObject holds the fields of a pod that fakeKubelet implements.
type podObject struct {
	Metadata struct {
		Name, Namespace, UID, DeletionTimestamp string
		Labels                                  map[string]string
	}
	Status struct{ QOSClass string }
	Spec   struct {
		TerminationGracePeriodSeconds           int
		Hostname, Subdomain, ServiceAccountName string
		InitContainers, Containers              []container
		Volumes                                 []struct {
			Name                  string
			PersistentVolumeClaim struct{ ClaimName string }
			Projected             struct {
				Sources []struct{ Secret *secretSource }
			}
		}
	}
}

type container struct {
	Image string
	Args  []string
	Env   []struct {
		Name, Value string
		ValueFrom   struct{ FieldRef struct{ FieldPath string } }
	}
	Ports []struct {
		Name          string
		ContainerPort int
	}
	LivenessProbe, ReadinessProbe *probe
	VolumeMounts                  []struct{ Name, MountPath string }
}

type probe struct {
	HTTPGet struct{ Path, Port, Scheme string }
	GRPC    *struct {
		Port    int
		Service string
	}
}

type secretSource struct {
	Name  string
	Items []struct{ Key, Path string }
}

func (p *podObject) path() string {
	return "/api/v1/namespaces/" + p.Metadata.Namespace + "/pods/" + p.Metadata.Name
}

type runningPod struct {
	podObject
	*process
	ip                string
	ready, terminated bool
}

// fakeKubelet runs each pod of the chart as a process on a new loopback IP. It also stands in
// for the scheduler, and for cluster DNS through a hosts file.
type fakeKubelet struct {
	*controlPlane
	binary, hosts string
	running       map[string]*runningPod // by pod name
	held          map[string]bool        // pods that must not start yet
	started       int
}

// await runs the pods until the condition holds.
func (k *fakeKubelet) await(what string, condition func() error) {
	k.Helper()
	k.poll(what, func() error { k.sync(); return condition() })
}

func (k *fakeKubelet) runFor(what string, d time.Duration) {
	k.Helper()
	end := time.Now().Add(d)
	k.await(what, func() error { return expect(time.Now().After(end), "too early") })
}

func (k *fakeKubelet) sync() {
	var pods struct{ Items []podObject }
	k.api("GET", "/api/v1/pods?labelSelector=app.kubernetes.io/name=kvcluster", nil, &pods)
	for _, pod := range pods.Items {
		p, deleted := k.running[pod.Metadata.Name], pod.Metadata.DeletionTimestamp != ""
		switch {
		case p == nil && !deleted:
			if !k.held[pod.Metadata.Name] {
				k.start(pod)
			}
		case p == nil:
		case p.exited():
			if !deleted || !p.ProcessState.Success() {
				k.Fatalf("%s ended with %v", pod.Metadata.Name, p.ProcessState)
			}
			k.destroy(pod.Metadata.Name)
		case deleted && !p.terminated:
			p.terminated = true
			k.check(p.Process.Signal(syscall.SIGTERM))
		case !deleted:
			if ready := k.probe(p, p.Spec.Containers[0].ReadinessProbe) == nil; ready != p.ready {
				p.ready = ready
				k.report(p)
			}
		}
	}
	k.publishNames()
}

// destroy kills a pod and deletes it. Its controller then creates a new one.
func (k *fakeKubelet) destroy(name string) {
	p := k.running[name]
	p.kill()
	delete(k.running, name)
	k.api("DELETE", p.path()+"?gracePeriodSeconds=0", nil, nil)
}

func (k *fakeKubelet) volume(claim string) string { return filepath.Join(k.dir, "volumes", claim) }

func (k *fakeKubelet) start(pod podObject) {
	name := pod.Metadata.Name
	k.started++
	p := &runningPod{ip: fmt.Sprintf("127.0.1.%d", k.started)}
	machine := "machine-" + fmt.Sprint(name[len(name)-1]%3)
	k.api("POST", pod.path()+"/binding", object{"metadata": object{"name": name}, "target": object{"kind": "Node", "name": machine}}, nil)
	k.api("GET", pod.path(), nil, &p.podObject) // binding adds the machine's zone label

	for _, init := range p.Spec.InitContainers {
		if ran := k.run(p, init); !ran.succeeds() {
			k.Fatalf("the init container of %s ended with %v", name, ran.ProcessState)
		}
	}
	p.process = k.run(p, p.Spec.Containers[0])
	k.running[name] = p
	k.report(p)
}

func (k *fakeKubelet) run(p *runningPod, container container) *process {
	name := p.Metadata.Name
	replacements := []string{"-listen=:", "-listen=" + p.ip + ":"}
	for _, mount := range container.VolumeMounts {
		replacements = append(replacements, mount.MountPath, k.mount(p, mount.Name))
	}
	fields := map[string]string{"metadata.name": name, "metadata.namespace": p.Metadata.Namespace, "metadata.uid": p.Metadata.UID, "status.podIP": p.ip}
	for label, value := range p.Metadata.Labels {
		fields["metadata.labels['"+label+"']"] = value
	}
	var env, args []string
	for _, v := range container.Env {
		value := strings.NewReplacer(replacements...).Replace(v.Value) + fields[v.ValueFrom.FieldRef.FieldPath]
		env, replacements = append(env, v.Name+"="+value), append(replacements, "$("+v.Name+")", value)
	}
	for _, arg := range container.Args {
		args = append(args, strings.NewReplacer(replacements...).Replace(arg))
	}
	if account := p.Spec.ServiceAccountName; account != "" {
		env = append(env, "KUBECONFIG="+k.kubeconfig(name, p.Metadata.Namespace, k.serviceAccountToken(p.Metadata.Namespace, account)))
	}
	if container.Image == "kvcluster:"+previousTag {
		return k.spawn(name, env, *previousRelease+"/kvcluster", args...)
	}
	return k.spawn(name, env, k.binary, args...)
}

// mount returns the directory of a volume.
func (k *fakeKubelet) mount(p *runningPod, name string) string {
	dir := filepath.Join("pods", p.Metadata.UID, name)
	k.check(os.MkdirAll(filepath.Join(k.dir, dir), 0o700))
	for _, v := range p.Spec.Volumes {
		if v.Name != name {
			continue
		}
		if claim := v.PersistentVolumeClaim.ClaimName; claim != "" {
			k.check(os.MkdirAll(k.volume(claim), 0o700))
			return k.volume(claim)
		}
		for _, source := range v.Projected.Sources {
			if source.Secret == nil {
				continue
			}
			data := k.secret(p.Metadata.Namespace, source.Secret.Name)
			for _, item := range source.Secret.Items {
				k.write(filepath.Join(dir, item.Path), data[item.Key])
			}
			if source.Secret.Items == nil {
				for key, value := range data {
					k.write(filepath.Join(dir, key), value)
				}
			}
		}
	}
	return filepath.Join(k.dir, dir)
}

func (k *fakeKubelet) probe(p *runningPod, probe *probe) error {
	if probe == nil {
		return nil
	}
	if probe.GRPC != nil {
		return k.probeGRPC(fmt.Sprint(p.ip, ":", probe.GRPC.Port), probe.GRPC.Service)
	}
	get := probe.HTTPGet
	for _, port := range p.Spec.Containers[0].Ports {
		if port.Name == get.Port {
			_, err := k.send("GET", fmt.Sprintf("%s://%s:%d%s", strings.ToLower(get.Scheme), p.ip, port.ContainerPort, get.Path), "", nil, nil)
			return err
		}
	}
	return fmt.Errorf("no port %q", get.Port)
}

func (k *fakeKubelet) report(p *runningPod) {
	k.api("PATCH", p.path()+"/status", runningStatus(p.ip, p.ready), nil)
}

func runningStatus(ip string, ready bool) object {
	condition := object{"type": "Ready", "status": map[bool]string{true: "True", false: "False"}[ready], "lastTransitionTime": time.Now().Format(time.RFC3339)}
	return object{"status": object{"phase": "Running", "podIP": ip, "podIPs": []object{{"ip": ip}}, "conditions": []object{condition}}}
}

// publishNames maps each Service to the pods that it selects.
func (k *fakeKubelet) publishNames() {
	var services struct {
		Items []struct {
			Metadata struct{ Name, Namespace string }
			Spec     struct {
				Selector                 map[string]string
				PublishNotReadyAddresses bool
			}
		}
	}
	k.api("GET", "/api/v1/services?labelSelector=app.kubernetes.io/name=kvcluster", nil, &services)
	var hosts strings.Builder
	for _, s := range services.Items {
		for _, name := range slices.Sorted(maps.Keys(k.running)) {
			p := k.running[name]
			selected := s.Metadata.Namespace == p.Metadata.Namespace && (p.ready && !p.terminated || s.Spec.PublishNotReadyAddresses)
			for label, value := range s.Spec.Selector {
				selected = selected && p.Metadata.Labels[label] == value
			}
			if !selected {
				continue
			}
			domain := s.Metadata.Name + "." + s.Metadata.Namespace + ".svc"
			fmt.Fprintln(&hosts, p.ip, domain)
			if p.Spec.Subdomain == s.Metadata.Name {
				fmt.Fprintln(&hosts, p.ip, p.Spec.Hostname+"."+domain)
			}
		}
	}
	if old, _ := os.ReadFile(k.hosts); string(old) != hosts.String() {
		k.check(os.WriteFile(k.hosts, []byte(hosts.String()), 0o644))
	}
}
