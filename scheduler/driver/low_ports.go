package driver

import (
	"fmt"
	"os"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// keepLowPorts lets root's image listen on the host's ports below 1024 where its other tasks may. A capability in a
// user namespace does not count for the host's network.
func (p *Process) keepLowPorts() {
	if !p.HasRange() || p.Contained || p.PrivateNetwork || p.Task().Owner.Uid != 0 {
		return
	}
	if err := allowLowPorts(p.Group.V2); err != nil {
		p.addNote(fmt.Sprintf("it cannot listen on ports below 1024 without cgroup v2 and BPF (%v)", err))
	}
}

// allowLowPorts attaches a program to a cgroup, for as long as that exists, which has bind(2) skip its check of
// CAP_NET_BIND_SERVICE. The structures are parts of union bpf_attr in linux/bpf.h.
func allowLowPorts(cgroup string) error {
	dir, err := os.Open(cgroup)
	if err != nil {
		return err
	}
	defer dir.Close()
	const allow, withoutCapability = 1, 2
	program := &[...]struct {
		code, registers uint8
		offset          int16
		value           int32
	}{
		{code: unix.BPF_ALU64 | unix.BPF_MOV | unix.BPF_K, value: allow | withoutCapability},
		{code: unix.BPF_JMP | unix.BPF_EXIT},
	}
	license := new(byte)
	var pinned runtime.Pinner
	defer pinned.Unpin()
	pinned.Pin(program)
	pinned.Pin(license)
	for _, hook := range []uint32{unix.BPF_CGROUP_INET4_BIND, unix.BPF_CGROUP_INET6_BIND} {
		fd, err := bpf(unix.BPF_PROG_LOAD, &struct {
			kind, count      uint32
			program, license uint64
			_                [11]uint32
			hook             uint32
		}{
			kind: unix.BPF_PROG_TYPE_CGROUP_SOCK_ADDR, count: uint32(len(program)), hook: hook,
			program: uint64(uintptr(unsafe.Pointer(program))), license: uint64(uintptr(unsafe.Pointer(license))),
		})
		if err != nil {
			return err
		}
		_, err = bpf(unix.BPF_PROG_ATTACH, &[...]uint32{uint32(dir.Fd()), uint32(fd), hook, unix.BPF_F_ALLOW_MULTI})
		if _ = unix.Close(fd); err != nil {
			return err
		}
	}
	return nil
}

func bpf[T any](command uintptr, attr *T) (int, error) {
	for {
		fd, _, errno := unix.Syscall(unix.SYS_BPF, command, uintptr(unsafe.Pointer(attr)), unsafe.Sizeof(*attr))
		if errno == 0 {
			return int(fd), nil
		} else if errno != unix.EAGAIN { // the verifier gives up when a signal is pending
			return -1, errno
		}
	}
}
