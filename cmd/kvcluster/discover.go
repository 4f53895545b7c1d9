package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"time"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/discovery"
	"github.com/kvcluster/kvcluster/transport"
)

type discoverCmd struct {
	serverFlags
	Selector      string            `help:"Label selector of the engine pods, as in kubectl." required:"" short:"l"`
	Namespace     []string          `help:"Namespaces to watch. Default: that of this pod or of the kubeconfig context." short:"n" xor:"namespace"`
	AllNamespaces bool              `help:"Watch every namespace." short:"A" xor:"namespace"`
	Default       map[string]string `help:"Setting for pods without the annotation kvcluster/NAME; repeatable." placeholder:"NAME=VALUE" mapsep:"none"`
	IDPrefix      string            `help:"Prefix of worker IDs. Each discover process needs its own, because it unregisters unknown workers with this prefix." name:"id-prefix" default:"k8s"`
	Resync        time.Duration     `help:"Interval between full pod lists." default:"1m"`
	Kubeconfig    string            `help:"Kubeconfig file. Default: as in kubectl, or the pod's service account." type:"existingfile" placeholder:"FILE"`
	engineKeyFlag
}

// Help lists the settings.
func (discoverCmd) Help() string {
	return `Each matching pod becomes the worker PREFIX/NAMESPACE/NAME/UID. A worker follows its pod's IP,
and is unregistered when the pod is deleted, ends or loses the label. It is drained while the pod
is unready or terminating. Workers stay registered when this command stops.

vLLM and SGLang are asked for their settings on http-port (8000). vLLM before 0.31 also needs
events-port and replay-port. Other engines also need model and block-size. The other settings are
ranks, servers, topic, group, pool, pull-address and no-full-reports.
A pod that the index cannot take is served without scores.

Examples:
  kvcluster discover --selector app=vllm
  kvcluster discover -l app=trtllm -n inference --default events-port=5557 --default model=llama-3 --default block-size=32`
}

// Run follows the pods until interrupted.
func (c *discoverCmd) Run(a *app) error {
	index, err := c.client()
	if err != nil {
		return err
	}
	defer index.Close()
	key, err := c.engineKey(c.files)
	if err != nil {
		return err
	}
	kube, own, err := loadKubeconfig(c.Kubeconfig)
	if err != nil {
		return fmt.Errorf("%w: load the Kubernetes configuration: %w", errUsage, err)
	}
	kube.UserAgent = "kvcluster/" + version
	cfg := discovery.Config{Namespaces: c.Namespace, Selector: c.Selector, Prefix: c.IDPrefix, Defaults: c.Default, EngineKey: key, Resync: c.Resync}
	switch {
	case c.AllNamespaces:
		cfg.Namespaces = []string{discovery.AllNamespaces}
	case len(c.Namespace) == 0:
		cfg.Namespaces = []string{own}
	}
	d, err := discovery.New(cfg, kube, index, a.log)
	if err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	var reporting sync.WaitGroup
	defer reporting.Wait()
	reporting.Go(func() { c.reportSecretFaults(a.ctx, index) })
	d.Run(a.ctx)
	return nil
}

// reportSecretFaults shows the faults of this process's secret files in status. The nodes list it among the routers
// only while it has one, and in a routing group without engines.
func (c *discoverCmd) reportSecretFaults(ctx context.Context, index *client.Client) {
	host, _ := os.Hostname() // without one, the prefix still tells the processes apart
	report := api.RouterReport{
		Name: "discover/" + c.IDPrefix + "@" + host, Kind: "discover", Group: api.RefusedGroup, Version: version, Boot: rand.Uint64(), Final: true,
	}
	for ctx.Err() == nil {
		stopping := transport.Sleep(ctx, api.ReportInterval) != nil
		report.Secrets = c.files.Faults()
		wasListed := !report.Final
		report.Final = stopping || report.Secrets == api.SecretFaults{}
		if report.Final && !wasListed {
			continue
		}
		report.Number++
		attempt, cancel := context.WithTimeout(context.WithoutCancel(ctx), api.ReportInterval)
		_ = index.Report(attempt, &report) // the log has the fault, and discovery warns of unreachable nodes
		cancel()
	}
}

// loadKubeconfig never falls back from a named file to the pod's service account.
func loadKubeconfig(path string) (kube *rest.Config, namespace string, err error) {
	rules := clientcmd.NewDefaultClientConfigLoadingRules()
	rules.ExplicitPath, rules.MigrationRules = path, nil
	loader := clientcmd.NewNonInteractiveDeferredLoadingClientConfig(rules, &clientcmd.ConfigOverrides{})
	if path != "" {
		file, err := rules.Load()
		if err != nil {
			return nil, "", err
		}
		loader = clientcmd.NewDefaultClientConfig(*file, &clientcmd.ConfigOverrides{})
	}
	if kube, err = loader.ClientConfig(); clientcmd.IsEmptyConfig(err) {
		return nil, "", errors.New("no cluster is configured; run in a pod, or set --kubeconfig to a file with a current context")
	} else if err != nil {
		return nil, "", err
	}
	namespace, _, err = loader.Namespace()
	return kube, namespace, err
}
