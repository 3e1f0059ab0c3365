package host

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

const (
	// MaxFileBytes bounds cmdline, environ, fd and stack.
	MaxFileBytes = 8 << 20
	// maxStatusBytes leaves space for the 65,536 groups that a process can be in.
	maxStatusBytes = 1 << 20
)

// A process is an open directory /proc/PID. Once the process has been reaped, reads through it fail.
type process struct {
	host   *Host
	guard  *guard
	pid    int
	dir    int
	users  atomic.Int32 // of dir: the opener, and reads that may have been abandoned
	inode  uint64       // of its pidfd; 0 before Linux 6.9, where that identifies nothing
	status status       // as it was when the directory was opened
}

func (h *Host) open(pid int) (*process, error) {
	dir, err := unix.Open(h.root+"/"+strconv.Itoa(pid), unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	p := &process{host: h, guard: &h.guard, pid: pid, dir: dir}
	p.users.Store(1)
	if h.pidInodes {
		p.inode, err = pidInode(pid)
	}
	if err == nil { // if this read succeeds, the pid has meant the same process all along
		p.status, err = p.readStatus()
	}
	if err == nil && p.status.tgid != pid { // /proc also has a hidden directory for each thread
		err = unix.ESRCH
	}
	if err != nil {
		p.close()
		return nil, err
	}
	return p, nil
}

func (p *process) close() {
	if p.users.Add(-1) == 0 {
		unix.Close(p.dir)
	}
}

// hasPidInodes reports whether pidfds have inode numbers that are never used again before the next boot.
func hasPidInodes() bool {
	fd, err := unix.PidfdOpen(unix.Getpid(), 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	var st unix.Statfs_t
	return unix.Fstatfs(fd, &st) == nil && st.Type == unix.PID_FS_MAGIC
}

func pidInode(pid int) (uint64, error) {
	fd, err := unix.PidfdOpen(pid, 0)
	if err == unix.EINVAL { // a thread, or a process that is being reaped
		return 0, unix.ESRCH
	} else if err != nil {
		return 0, err
	}
	defer unix.Close(fd)
	var st unix.Stat_t
	err = unix.Fstat(fd, &st)
	return st.Ino, err
}

// gone reports whether err means that the process has ended.
func gone(err error) bool { return errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESRCH) }

func (p *process) readStatus() (status, error) {
	text, err := p.read("status", maxStatusBytes)
	if err != nil {
		return status{}, err
	}
	s, err := parseStatus(text)
	p.host.showAsOwner(&s)
	return s, err
}

// readStat is guarded, because the file waits for execve(2), which can wait for a file system.
func (p *process) readStat(ctx context.Context) (stat, error) {
	read := func() (stat, error) {
		text, err := p.read("stat", 1024)
		if err != nil {
			return stat{}, err
		}
		return parseStat(text)
	}
	if p.status.kernelThread {
		return read()
	}
	return guarded(ctx, p, "stat", stuckAfter, read)
}

// read returns the first limit bytes of a file. Package os would make twice as many system calls.
func (p *process) read(name string, limit int) ([]byte, error) {
	fd, err := unix.Openat(p.dir, name, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	text := make([]byte, 0, min(limit, 2048))
	for len(text) < limit {
		text = slices.Grow(text, 1)
		n, err := unix.Read(fd, text[len(text):min(cap(text), limit)])
		switch {
		case err == unix.EINTR:
		case err != nil:
			return nil, err
		case n == 0:
			return text, nil
		default:
			text = text[:len(text)+n]
		}
	}
	return text, nil
}

// link returns the target of a symbolic link without visiting it.
func (p *process) link(name string) (string, error) {
	var target [unix.PathMax]byte
	n, err := unix.Readlinkat(p.dir, name, target[:])
	return string(target[:max(n, 0)]), err
}

// numbers returns the names in a directory that are numbers, in ascending order.
func numbers(parent int, name string) (list []int, err error) {
	dir, err := unix.Openat(parent, name, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(dir)
	var names []string
	for entries := make([]byte, 16<<10); ; {
		n, err := unix.ReadDirent(dir, entries)
		if err != nil || n == 0 {
			slices.Sort(list)
			return list, err
		}
		_, _, names = unix.ParseDirent(entries[:n], -1, names[:0])
		for _, name := range names {
			if n, err := strconv.Atoi(name); err == nil {
				list = append(list, n)
			}
		}
	}
}
