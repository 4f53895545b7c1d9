package state

import (
	"bytes"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// handoverRig has the members a, b and c, and one source at a that is offered to b.
type handoverRig struct {
	*State
	t      *testing.T
	source uint64
}

func newHandoverRig(t *testing.T) *handoverRig {
	r := &handoverRig{State: New(), t: t}
	r.do(Command{Bootstrap: &BootstrapConfig{ClusterID: "c", Partitions: 1, Replicas: 2}, Protocol: LowestProtocol})
	for _, name := range []string{"a", "b", "c"} {
		r.do(Command{Introduce: &Member{Name: name, ServerID: name, Boot: 1}})
	}
	r.do(Command{Register: &Registration{Node: "a", Registration: catalog.Registration{
		Worker: "w", Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://w:1",
	}}})
	r.source = r.Index()
	r.do(r.step(HandoverOffer))
	return r
}

func (r *handoverRig) do(c Command) {
	r.t.Helper()
	if err := r.Apply(r.Index()+1, c).Err(); err != nil {
		r.t.Fatal(err)
	}
}

func (r *handoverRig) assignment() Assignment { return r.View().Assignments[r.source] }
func (r *handoverRig) catchingUp() bool       { return r.View().Catalog.Sources()[0].Ranks[0].CatchingUp }

func (r *handoverRig) step(s HandoverStep) Command {
	a := r.assignment()
	return Command{Handover: &AdvanceHandover{Source: r.source, AssignmentEpoch: a.AssignmentEpoch, ID: a.Handover.ID, Step: s, To: "b"}}
}

func TestHandoverMovesWithoutMarking(t *testing.T) {
	r := newHandoverRig(t)
	r.do(r.step(HandoverSubscribed))
	before := r.assignment()
	r.do(r.step(HandoverRelease))
	released := r.assignment()
	if released.Node != "b" || released.AssignmentEpoch != r.Index() || released.Handover.FromEpoch != before.AssignmentEpoch || r.catchingUp() {
		t.Fatalf("after the release: %+v, filling %t", released, r.catchingUp())
	}
	image, err := r.Snapshot()
	if err == nil {
		r.State, err = Restore(image)
	}
	if err != nil || r.assignment() != released {
		t.Fatalf("restored %+v: %v", r.assignment(), err)
	}
	r.do(r.step(HandoverCancel))
	if r.assignment() != released {
		t.Errorf("a released handover was cancelled: %+v", r.assignment())
	}
	r.do(r.step(HandoverFinish))
	if got := r.assignment(); got != (Assignment{Node: "b", AssignmentEpoch: released.AssignmentEpoch}) || r.catchingUp() {
		t.Errorf("after the finish: %+v, filling %t", got, r.catchingUp())
	}
}

// The outgoing node resumes when its offer ends, so a release that is still in flight must fail.
func TestLateReleaseDoesNothing(t *testing.T) {
	b := "b"
	for name, end := range map[string]func(*handoverRig) Command{
		"cancel":  func(r *handoverRig) Command { return r.step(HandoverCancel) },
		"drain":   func(*handoverRig) Command { return Command{Drain: &Drain{Member: b, Boot: 1}} },
		"leave":   func(*handoverRig) Command { return Command{Leave: &b} },
		"remove":  func(*handoverRig) Command { return Command{Remove: &b} },
		"restart": func(*handoverRig) Command { return Command{Introduce: &Member{Name: b, ServerID: b, Boot: 2}} },
	} {
		r := newHandoverRig(t)
		release := r.step(HandoverRelease)
		r.do(end(r))
		r.do(r.step(HandoverOffer))
		r.do(release)
		if a := r.assignment(); a.Node != "a" || a.Handover.Released() {
			t.Errorf("%s: %+v", name, a)
		}
	}
}

func TestForcedHandoverIsAFailover(t *testing.T) {
	for _, last := range []HandoverStep{HandoverSubscribed, HandoverRelease} {
		r := newHandoverRig(t)
		r.do(r.step(last))
		r.do(r.step(HandoverForce))
		if a := r.assignment(); a != (Assignment{Node: "b", AssignmentEpoch: r.Index()}) || !r.catchingUp() {
			t.Errorf("after step %d: %+v, filling %t", last, a, r.catchingUp())
		}
	}
}

func TestDrainEndsWithTheProcess(t *testing.T) {
	r := newHandoverRig(t)
	r.do(Command{Drain: &Drain{Member: "c", Boot: 1}})
	for _, boot := range []uint64{1, 2} {
		r.do(Command{Introduce: &Member{Name: "c", ServerID: "c", Boot: boot}})
		if m, _ := r.View().Member("c"); m.Draining != (boot == 1) {
			t.Errorf("boot %d: %+v", boot, m)
		}
	}
}

func TestReleaseCarriesTheLoss(t *testing.T) {
	r := newHandoverRig(t)
	release := r.step(HandoverRelease)
	if raw, err := release.Encode(); err != nil || bytes.Contains(raw, []byte("Loss")) {
		t.Errorf("a release without a loss is encoded as %q: %v", raw, err)
	}
	want := Loss{Cleared: RankBit(1), Age: time.Minute, Discarded: RankBit(70)}
	release.Handover.Loss = want
	raw, err := release.Encode()
	if err == nil {
		release, err = DecodeCommand(raw)
	}
	if err != nil {
		t.Fatal(err)
	}
	r.do(release)
	if got := r.assignment().Handover.Loss; got != want {
		t.Errorf("loss %+v, want %+v", got, want)
	}
}
