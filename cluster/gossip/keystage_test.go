package gossip

import (
	"bytes"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/kvcluster/kvcluster/cluster/state"
)

var clusterKey = bytes.Repeat([]byte{7}, 32)

// restart starts node i of a cluster of three again, and lets it find its stage if that is undecided.
func (w *world) restart(i int, key []byte, stage KeyStage) *node {
	w.t.Helper()
	cfg := w.config(i)
	if w.nodes[cfg.Meta.Name] != nil {
		w.kill(cfg.Meta.Name)
	}
	cfg.Meta.HasData = true
	cfg.Key = key
	cfg.KeyStage = stage
	cfg.Seeds = []string{addrOf(1), addrOf(2), addrOf(3)}
	n := w.startConfig(cfg, addrOf(i))
	if stage == KeyUndecided {
		n.SetKeyStage(n.InquireKeyStage(w.t.Context()))
	}
	return n
}

// staysWhole fails unless all nodes find each other, and then none misses another for a minute.
func (w *world) staysWhole(nodes int) {
	w.t.Helper()
	w.await("all see all", 10*time.Second, func() bool { return w.allSee(nodes) })
	for range 600 {
		time.Sleep(100 * time.Millisecond)
		if !w.allSee(nodes) {
			w.t.Fatal("a node is taken for dead")
		}
	}
}

func (n *node) withoutKey() (names string) {
	for _, p := range n.Peers() {
		if p.LacksKey {
			names += p.Name
		}
	}
	return names
}

func TestARunningClusterGetsItsKey(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.cluster(3)
		for _, step := range []struct {
			node    int
			key     []byte
			without string // as n1 sees it
		}{
			{1, clusterKey, "n2n3"},
			{2, clusterKey, "n3"},
			{2, nil, "n2n3"}, // a rollback
			{2, bytes.Repeat([]byte{8}, 32), "n2n3"},
			{2, clusterKey, "n3"},
			{3, clusterKey, ""},
		} {
			stage := KeyUndecided
			if step.key == nil {
				stage = KeyRequired
			}
			if n := w.restart(step.node, step.key, stage); step.key != nil && n.KeyStage() != KeyOptional {
				t.Fatalf("%+v: stage %d", step, n.KeyStage())
			}
			w.staysWhole(3)
			if got := w.nodes["n1"].withoutKey(); got != step.without {
				t.Fatalf("%+v: %q lack the key", step, got)
			}
		}
		for _, name := range []string{"n2", "n1", "n3"} { // the nodes close at different times
			w.nodes[name].SetKeyStage(KeyRequired)
			w.staysWhole(3)
		}
		w.restart(2, clusterKey, KeyRequired)
		w.staysWhole(3)
	})
}

// memberlist itself accepts plaintext in a process that began at another stage, so the test bypasses the greeting.
func TestPlaintextIsRefusedUnlessTheKeyIsOptional(t *testing.T) {
	for _, stages := range [][]KeyStage{{KeyUndecided}, {KeyOptional, KeyRequired}, {KeyRequired, KeyOptional}, {KeyOptional}} {
		inWorld(t, func(t *testing.T, w *world) {
			cfg := w.config(1)
			cfg.Key = clusterKey
			cfg.KeyStage = stages[0]
			keyed := w.startConfig(cfg, addrOf(1))
			keyed.SetKeyStage(stages[len(stages)-1])
			keyless := w.start(2)
			list, _ := keyless.running()
			at, _ := keyed.running()

			_, pingErr := list.Ping(keyed.nodeName(), &udpAddress{addrOf(1)})
			_, streamErr := list.Join([]string{addrOf(1)})
			greetErr := keyless.Join(t.Context(), []string{addrOf(1)})
			admits := len(stages) == 1 && stages[0] == KeyOptional
			if (pingErr == nil) != admits || (streamErr == nil) != admits || errors.Is(greetErr, ErrWrongKey) == admits {
				t.Errorf("stages %v: packet: %v; stream: %v; greeting: %v", stages, pingErr, streamErr, greetErr)
			}
			synctest.Wait() // the keyed node merges the state after it has responded
			if (at.NumMembers() == 2) != admits {
				t.Errorf("stages %v: %d members", stages, at.NumMembers())
			}
			if _, unanswered := errors.AsType[memberlist.NoPingResponseError](pingErr); unanswered && stages[0] != KeyRequired &&
				!bytes.Contains([]byte(keyed.log.String()), []byte("a gossip packet was dropped")) {
				t.Errorf("stages %v: the packet reached memberlist", stages)
			}
		})
	}
}

type udpAddress struct{ address string }

func (*udpAddress) Network() string  { return "udp" }
func (a *udpAddress) String() string { return a.address }

func TestEvidenceForTheKeyStage(t *testing.T) {
	type seed struct {
		cluster string
		key     []byte
		stage   KeyStage
	}
	keyless := seed{cluster: "c1"}
	for name, c := range map[string]struct {
		hasData bool
		seeds   []seed
		want    KeyStage
	}{
		"no seed responds":                     {true, nil, KeyUndecided},
		"a member without a key":               {true, []seed{keyless}, KeyOptional},
		"another cluster without a key":        {true, []seed{{cluster: "c2"}}, KeyUndecided},
		"a new node without a key":             {true, []seed{{}}, KeyUndecided},
		"a member with another key":            {true, []seed{{"c1", bytes.Repeat([]byte{8}, 32), KeyOptional}}, KeyUndecided},
		"an undecided member":                  {true, []seed{{"c1", clusterKey, KeyUndecided}}, KeyUndecided},
		"a key holder outweighs a keyless one": {true, []seed{keyless, {"c1", clusterKey, KeyRequired}}, KeyRequired},
		"a new key holder knows nothing":       {true, []seed{keyless, {"", clusterKey, KeyRequired}}, KeyOptional},
		"a new node beside a keyless one":      {false, []seed{keyless}, KeyUndecided},
		"a new node during the change":         {false, []seed{keyless, {"c1", clusterKey, KeyOptional}}, KeyOptional},
	} {
		inWorld(t, func(t *testing.T, w *world) {
			own := w.config(1)
			own.Key = clusterKey
			own.KeyStage = KeyUndecided
			own.Meta.HasData = c.hasData
			if !c.hasData {
				own.Meta.ClusterID = ""
			}
			own.Seeds = []string{addrOf(1), addrOf(2), addrOf(3)}
			for i, s := range c.seeds {
				cfg := w.config(2 + i)
				cfg.Meta.ClusterID = s.cluster
				cfg.Key = s.key
				cfg.KeyStage = s.stage
				w.startConfig(cfg, addrOf(2+i))
			}
			if got := w.startConfig(own, addrOf(1)).InquireKeyStage(t.Context()); got != c.want {
				t.Errorf("%s: stage %d, want %d", name, got, c.want)
			}
		})
	}
}

func TestOwnResponseShowsNoStage(t *testing.T) {
	own := Meta{ServerID: "a", ClusterID: "c1", HasData: true}
	other := Meta{ServerID: "b", ClusterID: "c1", HasData: true}
	replies := []KeyReply{{From: own, Sealed: true, Stage: KeyOptional}, {From: other, Sealed: true, Stage: KeyRequired}}
	if got := KeyStageFor(own, replies); got != KeyRequired {
		t.Errorf("stage %d, want %d", got, KeyRequired)
	}
}

func TestOnlyAClosedHolderOutweighsAnOptionalOne(t *testing.T) {
	own := Meta{ServerID: "a", ClusterID: "c1", HasData: true}
	for protocol, want := range map[int]KeyStage{state.Protocol14: KeyOptional, state.Protocol15: KeyRequired} {
		replies := []KeyReply{
			{From: Meta{ServerID: "b", ClusterID: "c1", Protocol: protocol}, Sealed: true, Stage: KeyOptional},
			{From: Meta{ServerID: "c", ClusterID: "c1", Protocol: protocol}, Sealed: true, Stage: KeyRequired},
		}
		if got := KeyStageFor(own, replies); got != want {
			t.Errorf("protocol %d: stage %d, want %d", protocol, got, want)
		}
	}
}

func TestKeylessPeerStillLacksTheKeyAfterTheClosure(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		closing := w.restart(1, clusterKey, KeyOptional)
		cfg := w.config(2)
		cfg.Meta.Keyless = true
		cfg.Seeds = []string{addrOf(1)}
		keyless := w.startConfig(cfg, addrOf(2))
		w.await("all see all", 10*time.Second, func() bool { return w.allSee(2) })
		closing.SetKeyStage(KeyRequired)
		if got := closing.withoutKey(); got != "n2" {
			t.Errorf("%q lack the key, want n2", got)
		}
		if got := keyless.withoutKey(); got != "" {
			t.Errorf("for a node without a key, %q lack it", got)
		}
	})
}
