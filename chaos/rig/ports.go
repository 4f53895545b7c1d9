package rig

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"syscall"
)

// A stopped node needs its ports again, so they are below the ephemeral range and above the default ports.
// Test processes run beside each other. Each therefore takes its ports from blocks that it has reserved, by
// listening on a block's first port until it exits. deploy/browser/local_cluster.py uses the same blocks.
const lowestPort, portBlocks, blockPorts = 12_000, 360, 50

// portPool hands out the ports of the blocks that it has reserved.
type portPool struct {
	mu           sync.Mutex
	reservations []net.Listener // kept, because the garbage collector would close them
	next, end    int            // the rest of the latest block
}

var ports portPool

// FreeAddresses returns unused loopback addresses. None is returned twice, nor to another running process.
func FreeAddresses(n int) (out []string, err error) {
	return ports.take(n)
}

func (p *portPool) take(n int) (out []string, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	// A child forked now would hold the probing sockets open until its exec.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	for ; len(out) < n; p.next++ {
		if p.next == p.end {
			if err := p.reserve(); err != nil {
				return nil, err
			}
		}
		if address := loopback(p.next); unused(address) {
			out = append(out, address)
		}
	}
	return out, nil
}

func (p *portPool) reserve() (err error) {
	for _, block := range rand.Perm(portBlocks) {
		first := lowestPort + block*blockPorts
		var reservation net.Listener
		if reservation, err = net.Listen("tcp", loopback(first)); err == nil {
			p.reservations, p.next, p.end = append(p.reservations, reservation), first+1, first+blockPorts
			return nil
		}
	}
	return errors.Join(errors.New("no free loopback ports"), err)
}

func loopback(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }

func unused(address string) bool {
	stream, err := net.Listen("tcp", address)
	if err != nil {
		return false
	}
	stream.Close()
	packets, err := net.ListenPacket("udp", address)
	if err != nil {
		return false
	}
	packets.Close()
	return true
}
