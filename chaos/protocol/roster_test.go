package protocol

import (
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// The explorer in package roster detects the removal of each of these conditions (rules R1 to R3).
func TestRosterMutants(t *testing.T) {
	testtier.Long.Require(t)
	const keepsWork = "a slow member keeps its work"
	checkExplorer(t, "cluster/internal/roster/", []explorerMutant{
		{"no member yields its place", "quarantine.go", "case !d.keepsUp(holder):", "case MUTANT || !d.keepsUp(holder):", "4", "keeps its work|in place of the worst"},
		{"a dead member keeps its place", "quarantine.go", "case !d.isPresent(holder):", "case !MUTANT && !d.isPresent(holder):", "4", keepsWork},
		{"a failed trial is repeated", "quarantine.go", "return !to.onProbation", "OLD || MUTANT", "4", "swap places without end"},
		{"speeds are not compared", "quarantine.go", "to.speed() < slowerThan", "!MUTANT && OLD", "4", "in place of the worst"},
		{"half may be quarantined", "quarantine.go", "2*n < len(r.records)", "OLD || MUTANT", "4", "no minority|in place of the worst"},
		{"the others need no room", "quarantine.go", "peers.haveHeadroom()", "(OLD || MUTANT)", "3", "too few members|in place of the worst"},
		{"a last replica is not recalled", "rules.go", "return member.rung == bottom", "OLD && !MUTANT", "5", "a last replica is quarantined"},
		{"a reduced share never grows", "rules.go", "case !d.mayClimb(member)", "OLD || MUTANT && !member.inQuarantine()", "4", "a remedy does not end"},
		{"the others need no memory", "quarantine.go", "d.fits(member.Name)", "(OLD || MUTANT)", "3-all", "fit nowhere"},
		{"no member becomes stuck", "rules.go", `return member.Stuck == ""`, "OLD && !MUTANT", "3-all", "is not stuck"},
		{"a stuck member never passes", "rules.go", "member.checks.passed >= Rounds", "OLD && !MUTANT", "3-all", "stays stuck|does not end"},
		{"an isolated leader accuses the others", "reports.go", "2*silent <= len(round.Reports)", "OLD || MUTANT", "3-all", "wrong outcome"},
		{"a slow leader stays", "roster.go", "r.StaysBehind() &&", "OLD !MUTANT &&", "3-all", "would lead"},
		{"a resignation is forgotten", "roster.go", "return r.resigned", "OLD && !MUTANT", "3-all", "back and forth"},
	})
}
