package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/kvcluster/kvcluster/cmd/kvcluster/live"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

type membersCmd struct {
	serverFlags
	JSON bool `help:"Print the response of GET /members." name:"json"`
}

// Help shows the use in scripts.
func (membersCmd) Help() string {
	return `PARTITIONS counts a node's replicas, READY those in sync, and STREAMS the engine streams that
it ingests. Registrations and failover need a quorum of voters. JSON calls a non-voter follower.

Examples:
  kvcluster members
  kvcluster members --json | jq -r '.[] | select(.alive | not) | .name'`
}

// Run prints one line per member.
func (c *membersCmd) Run(a *app) error {
	cl, err := c.client()
	if err != nil {
		return err
	}
	var raw json.RawMessage
	if err := cl.Get(a.ctx, "/members", nil, &raw); err != nil {
		return err
	}
	if c.JSON {
		_, err = a.stdout.Write(append(raw, '\n'))
		return err
	}
	var ms []api.Member
	if err := json.Unmarshal(raw, &ms); err != nil {
		return fmt.Errorf("unexpected response from /members: %w", err)
	}
	t := tabwriter.NewWriter(a.stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "NAME\tSTATE\tROLE\tPARTITIONS\tREADY\tSTREAMS\tZONE\tHTTP\tVERSION\tMACHINE")
	for _, m := range ms {
		state := m.Phase
		if !m.Alive {
			state = "dead"
			if m.Since > 0 {
				state += fmt.Sprintf(" %v", time.Duration(m.Since)*time.Second)
			}
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%d\t%d\t%d\t%s\t%s\t%s\t%s\n", m.Name, state, live.Role(m), m.Partitions, m.Ready, m.Sources, orDash(m.Zone), orDash(m.HTTP), orDash(m.Version), orDash(client.Printable(m.Machine)))
	}
	if err := t.Flush(); err != nil {
		return err
	}
	for _, m := range ms {
		if m.Reason != "" {
			fmt.Fprintf(a.stdout, "\n%s is %s: %s\n", m.Name, m.Phase, client.Printable(m.Reason))
		}
	}
	return nil
}

func orDash(s string) string {
	if s == "" {
		return "-"
	}
	return s
}

type leaveCmd struct {
	serverFlags
	Name   string        `arg:"" help:"Live member to drain and remove."`
	Wait   time.Duration `help:"Maximum time to wait. The leave continues after a timeout." default:"10m"`
	NoWait bool          `help:"Return as soon as the leave is committed."`
	JSON   bool          `help:"Print the outcome as JSON. Progress goes to standard error." name:"json"`
}

// Help describes a leave.
func (leaveCmd) Help() string {
	return `The node's process exits once it is drained. Its streams are handed over, so no data is lost.
For a dead node, use remove.

Examples:
  kvcluster leave n3
  kvcluster leave n3 --no-wait && kvcluster shards`
}

// Run requests the leave and shows its progress.
func (c *leaveCmd) Run(a *app) error {
	path, err := memberPath(c.Name)
	if err != nil {
		return err
	}
	cl, err := c.client()
	if err != nil {
		return err
	}
	if cl, err = c.failoverClient(a, cl); err != nil {
		return withOperation("leave of "+c.Name, err)
	}
	before, err := findMember(a, cl, c.Name)
	if err == nil {
		err = cl.Post(a.ctx, path+"/leave", struct{}{}, nil)
	}
	if err != nil {
		return withOperation("leave of "+c.Name, err)
	}
	if c.NoWait {
		return c.outcome(a, "leaving", c.Name+" is leaving; kvcluster members shows the progress")
	}
	steps := a.stdout
	if c.JSON {
		steps = a.stderr
	}
	last := ""
	for end := time.Now().Add(c.Wait); ; {
		m, err := findMember(a, cl, c.Name)
		switch {
		case err == nil && (m == nil || before != nil && m.Boot != before.Boot && m.Phase == "active"): // an active member with a new boot ID has left and rejoined
			return c.outcome(a, "left", c.Name+" has left")
		case err == nil:
			line := fmt.Sprintf("%s still has %d partitions and %d streams", c.Name, m.Partitions, m.Sources)
			if !m.Alive && m.Partitions+m.Sources > 0 {
				line += ", and has died: its replicas are rebuilt from the other nodes"
			}
			if line != last {
				fmt.Fprintln(steps, line)
				last = line
			}
		case !errors.Is(err, client.ErrNoServer) || a.ctx.Err() != nil:
			return err
		default:
			return fmt.Errorf("%s is still leaving, but no member responds (set --server to another node): %w", c.Name, err)
		}
		if time.Now().After(end) {
			return fmt.Errorf("%s is still leaving after %v: %s", c.Name, c.Wait, last)
		}
		select {
		case <-a.ctx.Done():
			return a.ctx.Err()
		case <-time.After(500 * time.Millisecond):
		}
	}
}

// failoverClient returns a client that falls back to the other members, because the node of --server may be
// the one that leaves.
func (c *leaveCmd) failoverClient(a *app, cl *client.Client) (*client.Client, error) {
	var ms []api.Member
	if err := cl.Get(a.ctx, "/members", nil, &ms); err != nil {
		return nil, err
	}
	servers := []string{cl.Base()}
	scheme, _, _ := strings.Cut(cl.Base(), "://")
	for _, m := range ms {
		if m.Alive && m.HTTP != "" && m.Name != c.Name {
			servers = append(servers, scheme+"://"+m.HTTP)
		}
	}
	return c.clientOf(strings.Join(servers, ","))
}

func (c *leaveCmd) outcome(a *app, status, text string) error {
	return memberOutcome(a, c.JSON, c.Name, status, text)
}

// memberOutcome prints the result of a leave or removal, as JSON or as text.
func memberOutcome(a *app, asJSON bool, name, status, text string) error {
	if asJSON {
		return json.NewEncoder(a.stdout).Encode(map[string]string{"member": name, "status": status})
	}
	_, err := fmt.Fprintln(a.stdout, text)
	return err
}

// withOperation prefixes an error with the operation, unless it is a node's response, which already names it.
func withOperation(what string, err error) error {
	var response *client.Error
	if errors.As(err, &response) {
		return err
	}
	return fmt.Errorf("%s: %w", what, err)
}

// findMember returns the named member, or nil if there is none. A joining node does not count.
func findMember(a *app, cl *client.Client, name string) (*api.Member, error) {
	var ms []api.Member
	if err := cl.Get(a.ctx, "/members", nil, &ms); err != nil {
		return nil, err
	}
	for i := range ms {
		if ms[i].Name == name && ms[i].Phase != "joining" {
			return &ms[i], nil
		}
	}
	return nil, nil
}

// memberPath returns a member's API path. It rejects an empty name, as from an unset variable in a script.
func memberPath(name string) (string, error) {
	if name == "" {
		return "", fmt.Errorf("%w: the name of the member is empty (kvcluster members lists them)", errUsage)
	}
	return "/members/" + url.PathEscape(name), nil
}

type removeCmd struct {
	serverFlags
	Name  string `arg:"" help:"Dead member to remove."`
	Force bool   `help:"Remove a member that appears alive. Data without another replica is lost."`
	JSON  bool   `help:"Print the outcome as JSON." name:"json"`
}

// Help explains when to use remove.
func (removeCmd) Help() string {
	return `Rebuilds a dead node's replicas on other nodes without waiting for the grace period. For a
live node, use leave.

Removal is not a ban: a restarted node rejoins with an empty index. Disable its service first.

Examples:
  kvcluster remove n3`
}

// Run removes the member.
func (c *removeCmd) Run(a *app) error {
	path, err := memberPath(c.Name)
	if err != nil {
		return err
	}
	cl, err := c.client()
	if err != nil {
		return err
	}
	if c.Force {
		path += "?force=true"
	}
	if err := cl.Delete(a.ctx, path, nil); err != nil {
		return withOperation("remove "+c.Name, err)
	}
	return memberOutcome(a, c.JSON, c.Name, "removed", c.Name+" was removed; its replicas are being rebuilt on other nodes (see kvcluster shards)")
}
