package datafs

import (
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"missingos/fs/datafs/internal/marks"
	"missingos/srv/dc/file"
)

// Stores to a mapping of the node's own mount stay in the kernel, and are lost with the mount. The kernel does not tell
// of mappings, so every file that could be mapped for writing is marked. When the mount is gone, /proc shows for most
// of them that they were not.

var errMappingCut = errors.New("the file may have been mapped for writing when the node's daemon ended")

// A mappableFile is open for reading and writing on the node's own mount.
type mappableFile struct {
	ino    file.Ino
	opener uint32 // a thread
}

func (l *losses) markMappable(f mappableFile) marks.Slot {
	slot, err := l.table.Put(0, marks.Mark{Kind: markMappable, Job: uint64(f.opener), Value: uint64(f.ino)})
	if err != nil {
		l.log.Warn("cannot record that a file may be mapped", "inode", uint64(f.ino), "err", err)
	}
	if slot != 0 {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.mappable[slot] = f
	}
	return slot
}

func (l *losses) unmarkMappable(slot marks.Slot) {
	if slot == 0 {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.mappable, slot)
	l.table.Remove(slot)
}

// dismiss forgets the losses that were only guessed for these files.
func (l *losses) dismiss(inos map[file.Ino]bool) {
	for ino := range inos {
		l.remove(ino, func(loss *fileLoss) bool { return loss.guessed })
	}
}

// awaitScan keeps an fsync from reporting a loss that is about to be dismissed.
func (l *losses) awaitScan(ctx context.Context, ino file.Ino) {
	if l.scanned != nil && l.has(ino, func(loss *fileLoss) bool { return loss.guessed }) {
		select {
		case <-l.scanned:
		case <-ctx.Done():
		}
	}
}

// dismissOpen is for a daemon that stops, and whose mount is gone. The openers may have exited when the next one
// starts.
func (l *losses) dismissOpen() {
	l.mu.Lock()
	open := maps.Clone(l.mappable)
	l.mu.Unlock()
	if len(open) == 0 {
		return
	}
	harmless := unmapped(slices.Collect(maps.Values(open)))
	for slot, f := range open {
		if harmless[f.ino] {
			l.unmarkMappable(slot)
		}
	}
}

var (
	// sharedMapping finds the inode and path in a line of proc_pid_maps(5). A FUSE mount has the major number 0.
	sharedMapping = regexp.MustCompile(`^\S+ ...s \S+ 00:\S+ (\d+) +(.*)`)
	// sharedMemory has that number too.
	sharedMemory = regexp.MustCompile(`^(/dev/|/SYSV|/memfd:|[^/])`)
)

// unmapped gives the files whose openers all still run, and that no process has mapped shared.
func unmapped(files []mappableFile) map[file.Ino]bool {
	inos := map[file.Ino]bool{}
	for _, f := range files {
		inos[f.ino] = true
	}
	lists, _ := filepath.Glob("/proc/[0-9]*/maps")
	for _, list := range lists {
		text, _ := os.ReadFile(list)
		for line := range strings.Lines(string(text)) {
			if m := sharedMapping.FindStringSubmatch(line); m != nil && !sharedMemory.MatchString(m[2]) {
				ino, _ := strconv.ParseUint(m[1], 10, 64)
				delete(inos, file.Ino(ino))
			}
		}
	}
	for _, f := range files {
		if _, err := os.Readlink("/proc/" + strconv.FormatUint(uint64(f.opener), 10) + "/exe"); err != nil {
			delete(inos, f.ino)
		}
	}
	return inos
}
