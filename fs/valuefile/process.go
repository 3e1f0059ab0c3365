package valuefile

import (
	"bytes"
	"context"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/dc"
)

// FUSE tells neither which close(2) is the last nor which descriptor fstat(2) was called on, so /proc is asked. Where
// it has no answer the only cost is a needless wait.

const (
	// modeFlags are the flags by which two opens of one file are told apart.
	modeFlags = unix.O_ACCMODE | unix.O_APPEND

	maxDescriptors = 256 // of one process that are looked at
	// procTimeout guards against a kernel whose /proc waits for the process that waits for this answer.
	procTimeout = 100 * time.Millisecond
)

func callerOf(ctx context.Context) uint32 {
	p, _ := dc.PrincipalOf(ctx)
	return p.PID
}

func procDir(thread uint32) string { return "/proc/" + strconv.FormatUint(uint64(thread), 10) }

// heldBy reports whether a thread has the file open in the same way as h.
func (h *Handle) heldBy(thread uint32) bool {
	answer := make(chan bool, 1)
	go func() { answer <- findDescriptor(procDir(thread)+"/fdinfo/", synth.Inode(h.key), h.mode()) }()
	select {
	case found := <-answer:
		return found
	case <-time.After(procTimeout):
		return false
	}
}

func findDescriptor(dir string, inode uint64, mode uint32) bool {
	matches := func(fd string) bool {
		info, _ := os.ReadFile(dir + fd)
		return describes(info, inode, mode)
	}
	if matches("1") { // a shell's redirection
		return true
	}
	d, err := os.Open(dir)
	if err != nil {
		return false
	}
	defer d.Close()
	names, _ := d.Readdirnames(maxDescriptors) // a process that has gone has none
	for _, fd := range names {
		if matches(fd) {
			return true
		}
	}
	return false
}

// describes reports whether info, in the format of proc_pid_fdinfo(5), is of a file that is open in a mode.
func describes(info []byte, inode uint64, mode uint32) bool {
	flags, err := strconv.ParseUint(field(info, "flags"), 8, 32)
	return err == nil && uint32(flags)&modeFlags == mode && field(info, "ino") == strconv.FormatUint(inode, 10)
}

func sameProcess(thread, other uint32) bool {
	return unix.Access(procDir(thread)+"/task/"+strconv.FormatUint(uint64(other), 10), unix.F_OK) == nil
}

func singleThreaded(thread uint32) bool {
	status, _ := os.ReadFile(procDir(thread) + "/status")
	return field(status, "Threads") == "1"
}

// field returns the value of a "name:" line that is not the first of a file of /proc.
func field(text []byte, name string) string {
	_, rest, _ := bytes.Cut(text, []byte("\n"+name+":"))
	line, _, _ := bytes.Cut(rest, []byte("\n"))
	return string(bytes.TrimSpace(line))
}
