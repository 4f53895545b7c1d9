package node

import (
	"bytes"
	"log/slog"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

func TestWarnOfIgnoredFlags(t *testing.T) {
	v := &state.View{}
	v.Cluster.Partitions, v.Cluster.Replicas = 256, 2
	for _, c := range []struct {
		partitions uint32
		replicas   int
		want       []string
	}{
		{256, 2, nil},
		{64, 2, []string{"--partitions", "given=64", "cluster_has=256"}},
		{256, 3, []string{"--replicas", "given=3", "cluster_has=2"}},
	} {
		var log bytes.Buffer
		warnOfIgnoredFlags(Config{Partitions: c.partitions, Cluster: &ClusterConfig{Replicas: c.replicas}}, v, slog.New(slog.NewTextHandler(&log, nil)))
		for _, want := range c.want {
			if !strings.Contains(log.String(), want) {
				t.Errorf("%d, %d: %q does not say %q", c.partitions, c.replicas, &log, want)
			}
		}
		if len(c.want) == 0 && log.Len() > 0 {
			t.Errorf("a warning without reason: %s", &log)
		}
	}
}

func TestAdvertisedHTTP(t *testing.T) {
	for _, c := range [][3]string{
		{"0.0.0.0:8090", "10.0.0.1:7946", "10.0.0.1:8090"},
		{"[::]:8090", "10.0.0.1:7946", "10.0.0.1:8090"},
		{"127.0.0.1:8090", "10.0.0.1:7946", "127.0.0.1:8090"},
		{"0.0.0.0:8090", "", "0.0.0.0:8090"},
	} {
		at, err := net.ResolveTCPAddr("tcp", c[0])
		if err != nil {
			t.Fatal(err)
		}
		if got := advertisedHTTP(at, c[1]); got != c[2] {
			t.Errorf("%s with gossip at %s: %s, want %s", c[0], c[1], got, c[2])
		}
	}
}

func TestSpellingsOfAMachineAreOneMachine(t *testing.T) {
	long := strings.Repeat("a", 100)
	for given, same := range map[string]string{"ESX-01": "esx-01", "esx-01 ": "esx-01", "\tesx-01\r": "esx-01", " ": "", strings.ToUpper(long): long} {
		if got, want := machineName(given), machineName(same); got != want {
			t.Errorf("--machine %q is %q, want %q", given, got, want)
		}
	}

	// Older nodes announce what they were given.
	v := &state.View{Members: []state.Member{{Name: "a", Machine: "esx-01"}, {Name: "b", Machine: "ESX-01"}, {Name: "c", Machine: "esx-01 "}, {Name: "d", Machine: "esx-02"}}}
	if m := v.Machines(); m["a"] != m["b"] || m["a"] != m["c"] || m["a"] == m["d"] {
		t.Errorf("placement assumes %q", m)
	}
	if shared := describeMachines(v, nil); len(shared) != 1 || len(shared[0].Nodes) != 3 {
		t.Errorf("the status has %+v", shared)
	}
}

func TestExitDoesNotWaitForAHangingWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		err := closeDataDir(func() error {
			<-t.Context().Done()
			return nil
		})
		if err == nil || time.Since(began) != closeTimeout {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}
