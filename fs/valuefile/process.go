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

	maxDescriptors = 256 // of one process, after which the search is stopped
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
	go func() { answer <- findDescriptor(thread, synth.Inode(h.key), h.mode()) }()
	select {
	case found := <-answer:
		return found
	case <-time.After(procTimeout):
		return false
	}
}

func findDescriptor(thread uint32, inode uint64, mode uint32) bool {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	seen := 0
	return synth.HasDescriptor(ctx, thread, func(d synth.Descriptor) bool {
		if seen++; seen == maxDescriptors {
			stop()
		}
		return d.Inode == inode && d.Flags&modeFlags == mode
	})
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
