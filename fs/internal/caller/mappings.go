package caller

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// A Mapping is a line of proc_pid_maps(5).
type Mapping struct {
	Start, Offset    uint64 // in the address space, and in the file
	Device, Inode    uint64
	Shared, Writable bool
	Path             string
}

// NoLimit lets [MapsShared] read a list of any length.
const NoLimit = math.MaxInt

// MappedPages returns the total size of a thread's mappings, or 0 if it is unknown.
func MappedPages(thread uint32) uint64 {
	sizes, _ := read(thread, "statm")
	size, _, _ := strings.Cut(sizes, " ")
	pages, _ := strconv.ParseUint(size, 10, 64)
	return pages
}

// EachMapping visits the mappings of a thread. They are unknown if it visits none, or fails because time is up. After
// an error, visit may still be called.
func EachMapping(ctx context.Context, thread uint32, visit func(Mapping)) error {
	return eachMapping(ctx, mappingsTimeout, []uint32{thread}, visit)
}

// EachMappingOfAll is [EachMapping] for all processes.
func EachMappingOfAll(ctx context.Context, visit func(Mapping)) error {
	processes, err := listIDs(proc)
	if err != nil {
		return err
	}
	return eachMapping(ctx, allMappingsTimeout, processes, visit)
}

func eachMapping(ctx context.Context, timeout time.Duration, threads []uint32, visit func(Mapping)) error {
	return within(ctx, timeout, func(ctx context.Context) error {
		for _, thread := range threads {
			for line := range strings.Lines(readMaps(thread, NoLimit)) {
				if m, ok := parseMapping(line); ok {
					visit(m)
				}
			}
			if err := ctx.Err(); err != nil {
				return err
			}
		}
		return nil
	})
}

// MapsShared tells whether a thread has a shared mapping of an inode. That is unknown if its list of mappings has
// maxBytes or more.
func MapsShared(ctx context.Context, thread uint32, inode uint64, onlyWritable bool, maxBytes int) Answer {
	var list string
	err := within(ctx, mappingsTimeout, func(context.Context) error {
		list = readMaps(thread, maxBytes)
		return nil
	})
	if err != nil || list == "" || len(list) == maxBytes {
		return Unknown
	}
	number := strconv.FormatUint(inode, 10)
	for line := range strings.Lines(list) {
		if !strings.Contains(line, number) { // which is much faster than parsing it
			continue
		}
		if m, _ := parseMapping(line); m.Inode == inode && m.Shared && (m.Writable || !onlyWritable) {
			return Yes
		}
	}
	return No
}

// readMaps returns the start of a thread's list of mappings, or "" if that is unknown.
func readMaps(thread uint32, maxBytes int) string {
	f, err := os.Open(path(thread, "maps"))
	if err != nil {
		return ""
	}
	defer f.Close()
	list := bytes.NewBuffer(make([]byte, 0, 8*dc.KiB)) // the kernel gives a page at a time
	if _, err := list.ReadFrom(io.LimitReader(f, int64(maxBytes))); err != nil {
		return ""
	}
	return list.String()
}

func parseMapping(line string) (m Mapping, ok bool) {
	fields := strings.Fields(line) // addresses, permissions, offset, device, inode, path
	if len(fields) < 5 {
		return Mapping{}, false
	}
	var failed error
	number := func(text string, base int) uint64 {
		n, err := strconv.ParseUint(text, base, 64)
		failed = errors.Join(failed, err)
		return n
	}
	start, _, _ := strings.Cut(fields[0], "-")
	major, minor, _ := strings.Cut(fields[3], ":")
	m.Start, m.Offset, m.Inode = number(start, 16), number(fields[2], 16), number(fields[4], 10)
	m.Device = unix.Mkdev(uint32(number(major, 16)), uint32(number(minor, 16)))
	m.Shared, m.Writable = strings.HasSuffix(fields[1], "s"), strings.Contains(fields[1], "w")
	m.Path = strings.Join(fields[5:], " ")
	return m, failed == nil
}
