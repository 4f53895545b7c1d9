// Package netlab builds a private network for one cluster: a hub namespace with a bridge, and
// one network namespace per node. No route leads outside.
//
// The calling process is the hub. It must have been started by Isolate, as PID 1 of new mount,
// network and PID namespaces. When it exits for any reason, the kernel kills its children and
// frees every namespace, mount and firewall rule, so there is no cleanup code.
package netlab

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"

	"golang.org/x/sys/unix"
)

// ErrPrivileges means that this user may not create or configure the namespaces.
var ErrPrivileges = errors.New("the chaos run needs network, mount and PID namespaces with veth, bridge and nftables; " +
	"run it as root (in a container: --privileged), or allow unprivileged user namespaces")

// Isolate makes cmd start in new namespaces. A user other than root also gets a user namespace.
func Isolate(cmd *exec.Cmd) {
	attr := &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNS | unix.CLONE_NEWNET | unix.CLONE_NEWPID}
	if os.Geteuid() != 0 {
		attr.Cloneflags |= unix.CLONE_NEWUSER
		attr.UidMappings = []syscall.SysProcIDMap{{HostID: os.Geteuid(), Size: 1}}
		attr.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getegid(), Size: 1}}
	}
	cmd.SysProcAttr = attr
	cmd.Env = append(cmd.Environ(), "PATH="+os.Getenv("PATH")+":/usr/sbin:/sbin")
	if links, err := namespaces(); err == nil {
		cmd.Env = append(cmd.Env, parentMountsVariable+"="+links[0], parentNetworkVariable+"="+links[1])
	}
}

// These variables name the parent's namespaces, which the hub must not share.
const (
	parentMountsVariable  = "CHAOS_PARENT_MNT"
	parentNetworkVariable = "CHAOS_PARENT_NET"
)

// namespaces returns the identities of this process's mount and network namespaces.
func namespaces() (links [2]string, err error) {
	for i, kind := range []string{"mnt", "net"} {
		if links[i], err = os.Readlink("/proc/self/ns/" + kind); err != nil {
			break
		}
	}
	return links, err
}

// checkIsolated protects the host's mounts and network from a process that Isolate did not start.
func checkIsolated() error {
	own, err := namespaces()
	if err != nil {
		return err
	}
	mounts, network := os.Getenv(parentMountsVariable), os.Getenv(parentNetworkVariable)
	if os.Getpid() != 1 || mounts == "" || network == "" || mounts == own[0] || network == own[1] {
		return errors.New("refusing to change mounts and network outside private namespaces; use make chaos")
	}
	return nil
}

// privateMounts hides later mounts from the host, and gives this process its own /proc and /run.
func privateMounts() error {
	for _, m := range []struct {
		target, kind string
		flags        uintptr
	}{{"/", "", unix.MS_REC | unix.MS_PRIVATE}, {"/proc", "proc", unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC}, {"/run", "tmpfs", 0}} {
		if err := unix.Mount(m.kind, m.target, m.kind, m.flags, ""); err != nil {
			return fmt.Errorf("mount %s: %w", m.target, err)
		}
	}
	return nil
}
