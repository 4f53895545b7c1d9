//go:build !race

package overlay

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

const repository, replicationVariable = "../../..", "KVCLUSTER_REPLICATION_MUTANT"

// detector is a test that must pass on the unchanged code, and fail for each of some mutants.
type detector struct {
	pkg, test string
	search    string // a flag that makes the test try further schedules until it fails
	failure   string // required text of the failure, so that only the intended check counts
	mutants   string // separated by spaces
}

// scenario returns a detector for one scenario of package receive. Detection can depend on which messages arrive in
// the same batch, so it is repeated.
func scenario(name, mutants string) detector {
	return detector{"receive", "TestScenarios/" + strings.ReplaceAll(name, " ", "_"), "-test.count=20", "violation:", mutants}
}

// readFault returns a detector for one scenario of package search.
func readFault(name, mutants string) detector {
	return detector{"search", "TestFaults/" + strings.ReplaceAll(name, " ", "_"), "", "violation:", mutants}
}

var detectors = []detector{
	{"link", "TestMachinesRandom", "-link.schedules=3000", "last steps:",
		"link.duplicates link.earlyAck link.ignoreBoot link.noResend link.mixSessions link.ownClock"},
	{"link", "TestHubRandom", "-link.hubs=100", "seed ", "link.duplicates link.earlyAck link.ignoreBoot link.mixSessions link.ownClock"},
	{"link", "TestLossIsRepaired", "", " lost:", "link.noResend"},

	// About one world in five detects the rarest of these mutants, depending on scheduling.
	{"send", "TestRandomWorlds", "-fanout.seeds=60", "violation:",
		"fanout.noHold fanout.noClear fanout.sendClosed fanout.keepOpen fanout.openFirst fanout.earlyDump fanout.beside fanout.localLate"},
	{"send", "TestReport", "", "violation:", "fanout.early"},
	{"send", "TestTargetsAreCounted", "", "violation:", "fanout.uncounted"},
	{"send", "TestSourceIsBehind", "-test.count=20", "violation:", "fanout.anyPosition"},
	{"send", "TestHandoverWaitsForUnnotifiedOwner", "", "", "fanout.untoldOwnerConfirms"},

	{"receive", "TestRandomSchedules", "-owner.schedules=60", "violation:",
		"owner.earlyAck owner.earlyResume owner.earlyOpen owner.closedFrame owner.lateDump owner.keepReplicas"},
	{"receive", "TestHandoverRefusesAReplicaThatMissedAMessage", "", "", "owner.refusedStaysReadable"},
	{"receive", "TestFenceHoldsForAnIncarnationThatArrivesLater", "", "", "owner.earlyFenceForgotten"},
	scenario("closed replicas take nothing", "owner.closedFrame"),
	scenario("old epoch", "owner.oldEpoch owner.fencedOpen"),
	scenario("fenced by the log", "owner.fencedOpen"),
	scenario("ack after apply", "owner.earlyAck"),
	scenario("dump at the fence", "owner.lateDump"),
	scenario("session change", "owner.keepReplicas"),
	scenario("silence", "owner.earlyResume owner.noMark"),
	scenario("resync during a query", "owner.noMark"),
	scenario("open after apply", "owner.earlyOpen"),
	scenario("fault during a resync", "owner.openFaulty"),
	scenario("reopen", "owner.reopen"),
	scenario("adopt waits", "owner.adoptNoWait"),
	scenario("failover by resync waits", "owner.adoptNoWait"),
	scenario("purge waits", "owner.purgeNoWait"),
	scenario("cursor behind a lapse", "owner.cursorForKept"),
	scenario("cursor of another ingest node", "owner.cursorForKept"),
	scenario("fault report is retried", "owner.forgetBroken"),

	// The random checker allows a node TServe to learn of an incarnation, so it cannot detect the use of an old view.
	{"search", "TestRandomFaults", "-search.runs=40", "violation:", "search.unreadable search.anyOwner search.otherBoot"},
	readFault("paused between lease and end", "search.leaseFirst"),
	readFault("map proved while it is read", "search.anyProof"),
	readFault("lease lost at the requester", "search.noLease"),
	readFault("lease lost at the owner", "search.noLease"),
	readFault("unreadable at one owner", "search.unreadable"),
	readFault("unreadable at all owners", "search.whole search.unreadable"),
	readFault("resynced while it is read", "search.lateMark"),
	readFault("owner restarted", "search.anyOwner"),
	readFault("partition moved", "search.anyOwner"),
	readFault("restart not yet known", "search.otherBoot"),
	readFault("requester behind", "search.oldView"),
	readFault("requester never catches up", "search.oldView"),
	readFault("responder behind", "search.behind"),

	{"raftlog", "TestProofAsksTheVoters", "", "without a quorum", "raftlog.noProof"},
}

// The tests of packages link, send, receive, search and raftlog detect every mutant of Replication. This test is excluded under the
// race detector, which finds nothing here, takes ten times as long and changes the detection probabilities.
func TestReplicationMutants(t *testing.T) {
	testtier.Long.Require(t)
	work := t.TempDir()
	list, err := Write(work, repository, replicationVariable, Replication)
	if err != nil {
		t.Fatal(err)
	}
	build := exec.CommandContext(t.Context(), "go", "test", "-c", "-vet=off", "-overlay", list, "-o", work, "./"+linkDir, "./"+sendDir, "./"+receiveDir, "./"+searchDir, "./"+raftlogDir)
	build.Dir = repository
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build with edits: %v\n%s", err, out)
	}
	for _, d := range detectors {
		t.Run(d.pkg+"."+strings.ReplaceAll(d.test, "/", "."), func(t *testing.T) {
			if out := d.run(t, work, ""); !strings.Contains(out, "--- PASS: "+d.test+" ") {
				t.Fatalf("the test does not pass without a mutant:\n%s", out)
			}
			for mutant := range strings.FieldsSeq(d.mutants) {
				out := d.run(t, work, mutant)
				if !strings.Contains(out, "--- FAIL: "+d.test+" ") || !strings.Contains(out, d.failure) || strings.Contains(out, "\npanic: ") {
					t.Errorf("%s: want a failure with %q and no panic, got\n%s", mutant, d.failure, out)
				}
			}
		})
	}
}

// run returns the output of the test, whose edited binary is in dir.
func (d detector) run(t *testing.T, dir, mutant string) string {
	args := []string{"-test.v", "-test.failfast", "-test.run=^" + strings.ReplaceAll(d.test, "/", "$/^") + "$"}
	if mutant != "" && d.search != "" {
		args = append(args, d.search)
	}
	child := exec.CommandContext(t.Context(), filepath.Join(dir, d.pkg+".test"), args...)
	child.Env = append(os.Environ(), replicationVariable+"="+mutant, testtier.Variable+"=long")
	out, _ := child.CombinedOutput()
	return string(out)
}

// Only the long tier builds the mutants, so a change to the code would otherwise break an edit unnoticed.
func TestReplicationEditsMatchTheSource(t *testing.T) {
	if _, err := Mutate(repository, replicationVariable, Replication); err != nil {
		t.Error(err)
	}
	for _, e := range Replication {
		if !slices.ContainsFunc(detectors, func(d detector) bool { return slices.Contains(strings.Fields(d.mutants), e.Mutant) }) {
			t.Errorf("no test is to detect %s", e.Mutant)
		}
	}
}
