package node

import (
	"context"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/rig"
)

// unresolvable is an address whose name never resolves (RFC 2606).
const unresolvable = "gone.invalid:7946"

func free(t *testing.T) string {
	t.Helper()
	at, err := rig.FreeAddresses(1)
	if err != nil {
		t.Fatal(err)
	}
	return at[0]
}

// chooseAddresses takes the steps of runMember, on a machine that resolves only localhost.
func chooseAddresses(ctx context.Context, cfg *ClusterConfig, member bool, reportWait func(string)) (addresses, error) {
	plan, err := planAddresses(ctx, cfg, member, machine{}.network(), reportWait)
	if err != nil {
		return addresses{}, err
	}
	err = plan.choosePorts()
	return plan.toSave(), err
}

func TestNoPortIsChosenTwice(t *testing.T) {
	at := free(t)
	cfg := ClusterConfig{Data: t.TempDir(), Gossip: free(t), Raft: at, Link: at}
	if got, err := chooseAddresses(t.Context(), &cfg, false, nil); err == nil || !strings.HasPrefix(err.Error(), "--link: cannot listen") {
		t.Errorf("%+v, %v", got, err)
	}
}

// A member restarts on its saved addresses even if its seeds no longer resolve.
func TestAddressesOfAMember(t *testing.T) {
	was := addresses{Gossip: free(t), Raft: free(t), Link: free(t), Label: "kvcluster"}
	for name, cfg := range map[string]ClusterConfig{
		"serve": {Seeds: []string{unresolvable}, InitialMembers: true},
		"join":  {Seeds: []string{unresolvable}},
	} {
		t.Run(name, func(t *testing.T) {
			cfg.Data, cfg.Label = t.TempDir(), was.Label
			if err := was.save(cfg.Data); err != nil {
				t.Fatal(err)
			}
			got, err := chooseAddresses(t.Context(), &cfg, true, func(why string) { t.Errorf("it waits for %s", why) })
			if err != nil || got != was {
				t.Errorf("%+v, %v; it was at %+v", got, err, was)
			}
		})
	}
}

// A firewall may have a rule for a port that a flag once named, so only a picked port is replaced.
func TestSavedPortInUse(t *testing.T) {
	other, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	for _, picked := range []bool{false, true} {
		cfg := ClusterConfig{Data: t.TempDir()}
		was := addresses{Gossip: free(t), Raft: free(t), Link: other.Addr().String(), Picked: pickedPorts{Link: picked}}
		if err := was.save(cfg.Data); err != nil {
			t.Fatal(err)
		}
		got, err := chooseAddresses(t.Context(), &cfg, true, nil)
		if !picked && (err == nil || !strings.Contains(err.Error(), "saved in the data directory")) {
			t.Errorf("a named port: %+v, %v", got, err)
		}
		if picked && (err != nil || got.Link == was.Link || got.Raft != was.Raft || got.Picked != was.Picked) {
			t.Errorf("a picked port: %+v, %v; it was at %+v", got, err, was)
		}
	}
}

// Nodes that start together on one machine must not race for the seed's ports.
func TestJoinLeavesDefaultPortsToALocalSeed(t *testing.T) {
	for _, seed := range []string{"127.0.0.1:7946", "localhost:7946"} {
		cfg := ClusterConfig{Data: t.TempDir(), Host: "127.0.0.1", Seeds: []string{seed}}
		got, err := chooseAddresses(t.Context(), &cfg, false, nil)
		if err != nil || got.Gossip == "127.0.0.1:7946" || got.Raft == "127.0.0.1:7947" || got.Link == "127.0.0.1:7948" {
			t.Errorf("seed %s: %+v, %v", seed, got, err)
		}
	}
}

// A damaged addresses file fails only a start that needs it, and the error gives the remedy.
func TestDamagedAddresses(t *testing.T) {
	cfg := ClusterConfig{Data: t.TempDir(), Gossip: free(t), Raft: free(t), Link: free(t)}
	if err := os.WriteFile(filepath.Join(cfg.Data, addressesFile), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	got, err := chooseAddresses(t.Context(), &cfg, true, nil)
	if want := (addresses{Gossip: cfg.Gossip, Raft: cfg.Raft, Link: cfg.Link}); err != nil || got != want {
		t.Errorf("%+v, %v; it was told %+v", got, err, want)
	}
	link := cfg.Link
	cfg.Link = ""
	if _, err := chooseAddresses(t.Context(), &cfg, true, nil); err == nil || !strings.Contains(err.Error(), "delete "+cfg.Data) {
		t.Errorf("without --link: %v", err)
	}
	cfg.Link = link
	if err := got.save(cfg.Data); err != nil {
		t.Fatal(err)
	}
	if last, err := lastAddresses(cfg.Data); err != nil || last != got {
		t.Errorf("kept %+v, %v", last, err)
	}
}

// A member that restarts with a different --cluster reports that while it waits for the other nodes.
func TestChangedClusterNameIsReported(t *testing.T) {
	for _, c := range []struct {
		last, now string
		member    bool
		reported  bool
	}{{"a", "b", true, true}, {"a", "a", true, false}, {"", "b", true, false}, {"a", "b", false, false}} {
		dir := t.TempDir()
		if err := (addresses{Gossip: "127.0.0.1:1", Raft: "127.0.0.1:2", Link: "127.0.0.1:3", Label: c.last}).save(dir); err != nil {
			t.Fatal(err)
		}
		s := &startup{}
		s.noteLabel(&ClusterConfig{Data: dir, Label: c.now}, c.member, slog.New(slog.DiscardHandler))
		if reported := strings.Contains(s.waits().WaitingFor, `"b" now and was "a"`); reported != c.reported {
			t.Errorf("%+v: it waits for %s", c, s.waits().WaitingFor)
		}
	}
}

// Without its saved address, a member would fall back to loopback.
func TestSavedAddressesMustBeComplete(t *testing.T) {
	dir := t.TempDir()
	if err := (addresses{Gossip: "127.0.0.1:1", Link: "127.0.0.1:3"}).save(dir); err != nil {
		t.Fatal(err)
	}
	if a, err := lastAddresses(dir); err == nil {
		t.Errorf("accepted %+v", a)
	}
}
