package caller

import (
	"bytes"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// A Status is the content of /proc/PID/status, which takes none of the locks that the process may hold. It is nil if
// unknown.
type Status []byte

// StatusOf avoids os.ReadFile, which takes twice as long, since it is called for each change by path.
func StatusOf(thread uint32) (status Status) {
	if thread == 0 {
		return nil
	}
	fd, err := unix.Open(path(thread, "status"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	defer unix.Close(fd)
	for {
		status = slices.Grow(status, 2*dc.KiB)
		n, err := unix.Read(fd, status[len(status):cap(status)])
		if err != nil {
			return nil
		}
		status = status[:len(status)+n]
		if len(status) < cap(status) { // the kernel gives all that fits
			return status
		}
	}
}

// Process returns the thread's process, and that one's parent.
func (s Status) Process() (process, parent uint32, known bool) {
	process, _ = s.id("Tgid")
	parent, _ = s.id("PPid")
	return process, parent, process != 0
}

// InnerID returns the id that the thread has in its own pid namespace.
func (s Status) InnerID() (thread uint32, known bool) { return s.id("NSpid") }

// FileIDs returns the user and group that count for files.
func (s Status) FileIDs() (uid, gid uint32, known bool) {
	uid, _ = s.id("Uid")
	gid, known = s.id("Gid")
	return uid, gid, known
}

// Groups returns the supplementary groups, or nil if they are unknown.
func (s Status) Groups() []uint32 { return parseIDs(s.line("Groups")) }

// Umask returns the umask, or 0 if it is unknown.
func (s Status) Umask() uint32 {
	umask, _ := strconv.ParseUint(string(s.line("Umask")), 8, 32)
	return uint32(umask)
}

// Capabilities returns the mask of the effective capabilities.
func (s Status) Capabilities() (mask uint64, known bool) { return s.mask("CapEff") }

// Signals are masks of a thread's signals. Those that it blocks do not count as pending.
type Signals struct{ Pending, Caught, Ignored uint64 }

// Signals returns the thread's signals.
func (s Status) Signals() (_ Signals, known bool) {
	own, hasOwn := s.mask("SigPnd")
	shared, hasShared := s.mask("ShdPnd")
	blocked, hasBlocked := s.mask("SigBlk")
	caught, hasCaught := s.mask("SigCgt")
	ignored, _ := s.mask("SigIgn") // without it, none counts as ignored
	return Signals{(own | shared) &^ blocked, caught, ignored}, hasOwn && hasShared && hasBlocked && hasCaught
}

// SingleThreaded tells whether the process has no other thread.
func (s Status) SingleThreaded() Answer { return s.isOne("Threads") }

// NoNewPrivileges tells whether the thread has the attribute no_new_privs.
func (s Status) NoNewPrivileges() Answer { return s.isOne("NoNewPrivs") }

func (s Status) isOne(name string) Answer {
	n, known := s.id(name)
	return answer(n == 1, known)
}

// id returns the last number of a line.
func (s Status) id(name string) (id uint32, known bool) {
	line := s.line(name)
	n, err := strconv.ParseUint(string(line[bytes.LastIndexByte(line, '\t')+1:]), 10, 32)
	return uint32(n), err == nil
}

func (s Status) mask(name string) (mask uint64, known bool) {
	mask, err := strconv.ParseUint(string(s.line(name)), 16, 64)
	return mask, err == nil
}

// line returns the value of a line other than the first.
func (s Status) line(name string) []byte {
	_, rest, _ := bytes.Cut(s, []byte("\n"+name+":"))
	line, _, _ := bytes.Cut(rest, []byte("\n"))
	return bytes.TrimSpace(line)
}

func parseIDs(list []byte) (ids []uint32) {
	for word := range bytes.FieldsSeq(list) {
		if id, err := strconv.ParseUint(string(word), 10, 32); err == nil {
			ids = append(ids, uint32(id))
		}
	}
	return ids
}
