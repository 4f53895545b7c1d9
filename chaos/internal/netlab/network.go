package netlab

import (
	"bytes"
	"fmt"
	"os/exec"
	"strings"
)

// Host is the last byte of an address in the private network.
type Host int

// Hub is the calling process, with the engines and clients.
const Hub Host = 100

// Subnet contains every Host.
const Subnet = "10.77.0.0/24"

// IP returns the host's address.
func (h Host) IP() string { return fmt.Sprintf("10.77.0.%d", h) }

// Command returns a command that runs in the host's network namespace, with its own PID.
func (h Host) Command(program string, args ...string) *exec.Cmd {
	if h == Hub {
		return exec.Command(program, args...)
	}
	return exec.Command("nsenter", append([]string{fmt.Sprintf("--net=/run/netns/h%d", h), program}, args...)...)
}

// run feeds a script to a program in the host's namespace and returns its output.
func (h Host) run(script, program string, args ...string) ([]byte, error) {
	cmd := h.Command(program, args...)
	var stderr bytes.Buffer
	cmd.Stdin, cmd.Stderr = strings.NewReader(script), &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s %s at %s: %w: %s", program, strings.Join(args, " "), h.IP(), err, bytes.TrimSpace(stderr.Bytes()))
	}
	return out, nil
}

// Network is the private network. It is not safe for concurrent use.
type Network struct {
	filtered []Host // hosts with rules
}

// Create sets up the hub and the hosts 1 to n.
func Create(n int) (*Network, error) {
	if err := checkIsolated(); err != nil {
		return nil, err
	}
	if err := create(n); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrPrivileges, err)
	}
	return &Network{}, nil
}

func create(n int) error {
	if err := privateMounts(); err != nil {
		return err
	}
	script := fmt.Sprintf("link set lo up\nlink add br0 type bridge\naddr add %s/24 dev br0\n", Hub.IP())
	for h := 1; h <= n; h++ {
		script += fmt.Sprintf("netns add h%[1]d\nlink add v%[1]d type veth peer name eth0 netns h%[1]d\nlink set v%[1]d master br0 up\n", h)
	}
	if _, err := Hub.run(script+"link set br0 up\n", "ip", "-batch", "-"); err != nil {
		return err
	}
	for h := Host(1); h <= Host(n); h++ {
		script := fmt.Sprintf("link set lo up\naddr add %s/24 dev eth0\nlink set eth0 up\n", h.IP())
		if _, err := h.run(script, "ip", "-batch", "-"); err != nil {
			return err
		}
	}
	_, err := Hub.run("", "nft", "list", "ruleset")
	return err
}
