package synth

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// A Guest is the task that a connection belongs to. All that comes through it speaks for the task, whatever the kernel says of the caller.
type Guest struct {
	Job      string
	UID, GID uint32
	Groups   []uint32
	// Grants are the paths below the root that it sees, and whether it may change them. Without any it sees all.
	Grants map[string]bool
}

// NewGuestDoor makes the door of a task's connection.
func NewGuestDoor(node dc.NodeID, log *slog.Logger, g *Guest) *Door {
	d := NewDoor(node, log)
	d.guest = g
	return d
}

// Granted says dc.Denied if the caller is a task that may not change all below a path; "" is the root. It is for files through which others are reached.
func Granted(ctx context.Context, path string) error {
	v, ok := ctx.Value(visitKey{}).(visit)
	if !ok || v.door.guest == nil || len(v.door.guest.Grants) == 0 {
		return nil
	}
	for grant, writable := range v.door.guest.Grants {
		if writable && strings.HasPrefix(path+"/", grant+"/") {
			return nil
		}
	}
	return dc.Errorf(dc.Denied, "", "", "that would reach /dc/%s, beyond the mounts of job %s", path, v.door.guest.Job)
}

// FirstNumber is where to begin to number nodes and handles: above all that an earlier daemon has given out on a connection which is still there.
func FirstNumber() uint64 {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &t)
	return uint64(t.Nano())
}

// Groups reads the supplementary groups of a process from /proc, which takes none of the locks that it may hold.
func Groups(pid uint32) (list []uint32) {
	status, _ := os.ReadFile("/proc/" + strconv.FormatUint(uint64(pid), 10) + "/status")
	_, rest, _ := bytes.Cut(status, []byte("\nGroups:"))
	line, _, _ := bytes.Cut(rest, []byte("\n"))
	for word := range bytes.FieldsSeq(line) {
		if g, err := strconv.ParseUint(string(word), 10, 32); err == nil {
			list = append(list, uint32(g))
		}
	}
	return list
}
