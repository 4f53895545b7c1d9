package rig

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

// syncGate holds the fsync calls of chosen processes, as a disk that hangs does.
var syncGate struct {
	sync.Mutex
	listener int
	held     map[int][]uint64 // by process ID: the notifications that wait
}

// InterceptSyncs routes fsync and fdatasync of all later child processes through this one, so that HangDisk works. It uses a
// seccomp filter, and needs the privileges of a hub.
func InterceptSyncs() error {
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the number of the system call
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_FSYNC, Jt: 2},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	result := make(chan error)
	parentThread() <- func() { // children inherit the filter of the thread that starts them
		program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
		fd, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_NEW_LISTENER, uintptr(unsafe.Pointer(&program)))
		if errno != 0 {
			result <- fmt.Errorf("intercept fsync: %w; a hung disk needs Linux 5.5 with seccomp", errno)
			return
		}
		syncGate.listener, syncGate.held = int(fd), map[int][]uint64{}
		go serveSyncs()
		result <- nil
	}
	return <-result
}

func serveSyncs() {
	for {
		var call struct { // struct seccomp_notif
			id     uint64
			thread uint32
			_      [68]byte
		}
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(syncGate.listener), unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&call)))
		if errno == unix.EINTR || errno == unix.ENOENT { // a signal, here or at the caller
			continue
		} else if errno != 0 {
			return
		}
		syncGate.Lock()
		if pid := processOf(call.thread); syncGate.held[pid] != nil {
			syncGate.held[pid] = append(syncGate.held[pid], call.id)
		} else {
			continueSync(call.id)
		}
		syncGate.Unlock()
	}
}

// processOf returns 0 if the thread has ended.
func processOf(thread uint32) (pid int) {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", thread))
	_, after, _ := bytes.Cut(status, []byte("\nTgid:"))
	_, _ = fmt.Sscan(string(after), &pid)
	return pid
}

func continueSync(id uint64) {
	response := struct { // struct seccomp_notif_resp
		id    uint64
		_     [12]byte
		flags uint32
	}{id: id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
	// It fails if a signal has interrupted the call, which is then repeated.
	_, _, _ = unix.Syscall(unix.SYS_IOCTL, uintptr(syncGate.listener), unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&response)))
}

// HangDisk keeps the process's fsync calls from returning until resume, which returns how many it has held.
func (p *Process) HangDisk() (resume func() (held int), err error) {
	syncGate.Lock()
	defer syncGate.Unlock()
	if syncGate.held == nil {
		return nil, errors.New("a hung disk needs InterceptSyncs before the process starts")
	}
	syncGate.held[p.PID()] = []uint64{}
	return func() int {
		syncGate.Lock()
		defer syncGate.Unlock()
		waiting := syncGate.held[p.PID()]
		delete(syncGate.held, p.PID())
		for _, id := range waiting {
			continueSync(id)
		}
		return len(waiting)
	}, nil
}
