package fleetbench

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// blames collects what the cluster has said against healthy nodes.
type blames struct {
	// aliveFor has api.Member.Since once an observer has seen a process alive. A starting node may count as dead before.
	aliveFor map[observation]uint64
	found    map[string]string // the first text for each node and kind
}

type observation struct{ observer, subject *harness.Node }

func newBlames() *blames {
	return &blames{aliveFor: map[observation]uint64{}, found: map[string]string{}}
}

func (b *blames) add(node, kind, text string) {
	if key := node + " " + kind; b.found[key] == "" {
		b.found[key] = fmt.Sprintf("%s is blamed as %s: %s", node, kind, text)
	}
}

// take returns the blames since the last call.
func (b *blames) take() (texts []string) {
	for _, text := range b.found {
		texts = append(texts, text)
	}
	clear(b.found)
	slices.Sort(texts)
	return texts
}

// checkMembers notes the healthy nodes that an observer takes for dead, stuck or quarantined.
func (b *blames) checkMembers(observer *harness.Node, members []api.Member, healthy []*harness.Node) {
	for _, m := range members {
		i := slices.IndexFunc(healthy, func(n *harness.Node) bool { return n.Name == m.Name })
		if i < 0 {
			continue
		}
		key := observation{observer, healthy[i]}
		before, seen := b.aliveFor[key]
		switch {
		case m.Quarantine.Cause != "":
			b.add(m.Name, "quarantined", m.Reason)
		case seen && m.Phase == "stuck":
			b.add(m.Name, "stuck", m.Reason)
		case seen && (!m.Alive || m.Since < before): // Since also shows a death between two polls
			b.add(m.Name, "dead", "in /members of "+observer.Name)
		}
		if m.Alive && m.Phase == "active" {
			b.aliveFor[key] = m.Since
		}
	}
}

// checkMarks asks why responses are marked, which compact scores do not say.
func (b *blames) checkMarks(ctx context.Context, observer *harness.Node, prompt []uint32, healthy []*harness.Node) {
	scores, err := observer.HTTP.Query(ctx, client.Query{Model: pacedfleet.Model, Tokens: prompt, TopK: 1})
	if err != nil { // the running queries count failures
		return
	}
	for _, missing := range scores.Missing {
		if api.IsBacklog(missing) {
			b.addIfNamed("behind", missing, healthy)
		}
	}
}

func (b *blames) checkProblems(problems []api.Problem, healthy []*harness.Node) {
	for _, p := range problems {
		b.addIfNamed(p.Kind, p.Text, healthy)
	}
}

func (b *blames) addIfNamed(kind, text string, healthy []*harness.Node) {
	words := strings.FieldsFunc(text, func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) })
	for _, n := range healthy {
		if slices.Contains(words, n.Name) {
			b.add(n.Name, kind, text)
		}
	}
}
