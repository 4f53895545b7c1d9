package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

type membersCmd struct {
	serverFlags
	JSON bool `help:"Print JSON, as GET /members answers." name:"json"`
}

// Help shows the use in scripts.
func (membersCmd) Help() string {
	return `A node has PARTITIONS of the index and answers for those that are READY. SOURCES are the
workers' streams that it reads for all. Most of the voters, the leader among them, have to
be alive for anything to be decided; a follower has no vote.

Examples:
  kvcluster members
  kvcluster members --json | jq -r '.[] | select(.alive | not) | .name'`
}

// Run prints one line a member.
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
		return fmt.Errorf("the answer of /members is not what was expected: %w", err)
	}
	t := tabwriter.NewWriter(a.stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "NAME\tSTATE\tROLE\tPARTITIONS\tREADY\tSOURCES\tZONE\tHTTP\tVERSION")
	for _, m := range ms {
		state := m.Phase
		if !m.Alive {
			state = "dead"
			if m.Since > 0 {
				state += fmt.Sprintf(" %v", time.Duration(m.Since)*time.Second)
			}
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%d\t%d\t%d\t%s\t%s\t%s\n", m.Name, state, m.Role, m.Partitions, m.Ready, m.Sources, orDash(m.Zone), orDash(m.HTTP), orDash(m.Version))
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
	Name   string        `arg:"" help:"Member that is to give away what it has and go."`
	Wait   time.Duration `help:"Wait for so long until it is gone; the leave goes on afterwards." default:"10m"`
	NoWait bool          `help:"Return as soon as the cluster knows."`
	JSON   bool          `help:"Print the outcome as JSON, and how far it is to standard error." name:"json"`
}

// Help says what happens.
func (leaveCmd) Help() string {
	return `The member's partitions are copied to others and its worker streams are read elsewhere;
then it is no member any more and its process ends by itself. Nothing is lost by it: in the
moment in which others take over, answers may say that they are partial. A dead member can
give nothing away: use remove.

Examples:
  kvcluster leave n3
  kvcluster leave n3 --no-wait && kvcluster shards`
}

// Run asks for it and shows how far it is.
func (c *leaveCmd) Run(a *app) error {
	path, err := memberPath(c.Name)
	if err != nil {
		return err
	}
	cl, err := c.client()
	if err != nil {
		return err
	}
	if cl, err = c.outliving(a, cl); err != nil {
		return about("leave of "+c.Name, err)
	}
	before, err := findMember(a, cl, c.Name)
	if err == nil {
		err = cl.Post(a.ctx, path+"/leave", struct{}{}, nil)
	}
	if err != nil {
		return about("leave of "+c.Name, err)
	}
	if c.NoWait {
		return c.outcome(a, "leaving", c.Name+" leaves. See how far it is: kvcluster members")
	}
	steps := a.stdout
	if c.JSON {
		steps = a.stderr
	}
	last := ""
	for end := time.Now().Add(c.Wait); ; {
		m, err := findMember(a, cl, c.Name)
		switch {
		case err == nil && (m == nil || before != nil && m.Boot != before.Boot && m.Phase == "active"): // then it has come back
			return c.outcome(a, "left", c.Name+" has left")
		case err == nil:
			line := fmt.Sprintf("%s still has %d partitions and %d sources", c.Name, m.Partitions, m.Sources)
			if !m.Alive && m.Partitions+m.Sources > 0 {
				line += ", and has died: others make its copies from what they have"
			}
			if line != last {
				fmt.Fprintln(steps, line)
				last = line
			}
		case !errors.Is(err, client.ErrNoServer) || a.ctx.Err() != nil:
			return err
		default:
			return fmt.Errorf("leave of %s goes on, but no member answers here any more (give --server another address): %w", c.Name, err)
		}
		if time.Now().After(end) {
			return fmt.Errorf("leave of %s goes on; after %v %s", c.Name, c.Wait, last)
		}
		select {
		case <-a.ctx.Done():
			return a.ctx.Err()
		case <-time.After(500 * time.Millisecond):
		}
	}
}

// outliving returns a client that goes on with the other members when the node that is asked
// is the one that leaves.
func (c *leaveCmd) outliving(a *app, cl *client.Client) (*client.Client, error) {
	var ms []api.Member
	if err := cl.Get(a.ctx, "/members", nil, &ms); err != nil {
		return nil, err
	}
	servers := []string{cl.Base()}
	for _, m := range ms {
		if m.Alive && m.HTTP != "" && m.Name != c.Name {
			servers = append(servers, m.HTTP)
		}
	}
	return client.New(strings.Join(servers, ","), c.Timeout)
}

func (c *leaveCmd) outcome(a *app, status, text string) error {
	return memberOutcome(a, c.JSON, c.Name, status, text)
}

// memberOutcome prints what has become of a member, for programs or for people.
func memberOutcome(a *app, asJSON bool, name, status, text string) error {
	if asJSON {
		return json.NewEncoder(a.stdout).Encode(map[string]string{"member": name, "status": status})
	}
	_, err := fmt.Fprintln(a.stdout, text)
	return err
}

// about says what an error is about, unless the node's answer does so itself.
func about(what string, err error) error {
	var answer *client.Error
	if errors.As(err, &answer) {
		return err
	}
	return fmt.Errorf("%s: %w", what, err)
}

// findMember returns a member, or nil when the cluster has none of that name.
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

// memberPath is where a member is addressed. In scripts its name may come out empty.
func memberPath(name string) (string, error) {
	if name == "" {
		return "", fmt.Errorf("%w: the name of the member is empty (kvcluster members lists them)", errUsage)
	}
	return "/members/" + url.PathEscape(name), nil
}

type removeCmd struct {
	serverFlags
	Name  string `arg:"" help:"Member that is gone for good."`
	Force bool   `help:"Also when it seems to be alive: what only it holds is lost."`
	JSON  bool   `help:"Print the outcome as JSON." name:"json"`
}

// Help says when to use it.
func (removeCmd) Help() string {
	return `Declares a dead member gone: others make its copies and read its streams at once, without
waiting for the grace period. For a member that is alive use leave.

This keeps nobody out: a node that is started again with its old folder, by hand or by what
watches over the process, joins again and starts empty. Stop it for good first.

Examples:
  kvcluster remove n3`
}

// Run removes it.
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
		return about("remove "+c.Name, err)
	}
	return memberOutcome(a, c.JSON, c.Name, "removed", c.Name+" is no member any more; what it had is being copied elsewhere (kvcluster shards)")
}
