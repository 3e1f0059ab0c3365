package shim

import (
	"bytes"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// SyslogStream is an output like those of [Streams], with a line for each message that a task in a sandbox has sent to
// [SyslogPath]. The shim receives them, not the daemon, so they are kept while that restarts, and can only be this
// task's.
const SyslogStream = "syslog"

const maxSyslogBytes = 64 << 10 // a longer message is cut off

// listenSyslog makes the socket in the root that is being built. It serves all tasks of the sandbox.
func (s *shim) listenSyslog() error {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	s.syslog.Store(os.NewFile(uintptr(fd), SyslogPath))
	return unix.Bind(fd, &unix.SockaddrUnix{Name: root + SyslogPath})
}

// keepSyslog stores messages as the output of the task that is about to start, until endSyslog.
func (s *shim) keepSyslog() {
	socket := s.syslog.Load()
	if socket == nil {
		return
	}
	raw, err := socket.SyscallConn()
	if err != nil || socket.SetReadDeadline(time.Time{}) != nil {
		return
	}
	k := &keeper{dir: s.dir, stream: SyslogStream, segment: s.SegmentBytes}
	var buf []byte
	drain := func(fd uintptr) {
		for {
			if buf == nil { // most tasks send nothing
				if _, _, err := unix.Recvfrom(int(fd), nil, unix.MSG_PEEK); err != nil {
					return
				}
				buf = make([]byte, maxSyslogBytes)
			}
			n, err := unix.Read(int(fd), buf)
			if err != nil {
				return
			}
			message := bytes.TrimRight(buf[:n], "\r\n\x00")
			k.keep(append(bytes.ReplaceAll(message, []byte{'\n'}, []byte(`\n`)), '\n'))
			s.heard()
		}
	}
	s.pumps.Go(func() {
		_ = raw.Read(func(fd uintptr) bool { drain(fd); return false }) // until the deadline
		_ = raw.Control(drain)
		k.keep(nil)
		k.file.Close()
	})
}

// endSyslog makes keepSyslog store what is waiting, and stop.
func (s *shim) endSyslog() {
	if socket := s.syslog.Load(); socket != nil {
		_ = socket.SetReadDeadline(time.Now())
	}
}
