package writeback

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"missingos/srv/dc/file"
)

// The record is a file that names the trees which have failed or have uncommitted changes, for the next daemon. Its
// first line has the machine's boot id and their inodes. It is never synced: after a reboot no program is left that
// could rely on a lost change.

var errDaemonEnded = errors.New("the previous daemon ended without committing them")

// Recover fails the trees in which the previous daemon may have lost changes, and keeps a record at path from now on.
// Call it before any other method.
func (c *Cache) Recover(path string) error {
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.recordPath, c.boot = path, strings.TrimSpace(string(boot))
	for _, tree := range parseRecord(string(text), c.boot) {
		c.failLocked(tree, errDaemonEnded)
	}
	return nil
}

func parseRecord(text, boot string) (trees []file.Ino) {
	line, _, _ := strings.Cut(text, "\n")
	line, current := strings.CutPrefix(line, boot+" ")
	for field := range strings.FieldsSeq(line) {
		if n, err := strconv.ParseUint(field, 10, 64); current && err == nil && n != 0 {
			trees = append(trees, file.Ino(n))
		}
	}
	return trees
}

// recordLocked brings the record up to date with one write, and tells whether it could. It does not truncate the
// file, so there is no moment at which a tree is missing.
func (c *Cache) recordLocked() bool {
	if c.recordPath == "" {
		return true
	}
	line := []byte(c.boot)
	for tree := range c.failed {
		line = fmt.Appendf(line, " %d", uint64(tree))
	}
	for tree := range c.pending {
		line = fmt.Appendf(line, " %d", uint64(tree))
	}
	f, err := os.OpenFile(c.recordPath, os.O_WRONLY|os.O_CREATE, 0o600)
	if err == nil {
		_, err = f.Write(append(line, '\n'))
		err = cmp.Or(err, f.Close())
	}
	if err != nil {
		c.cfg.Log.Warn("cannot record which trees have uncommitted changes", "err", err)
	}
	return err == nil
}

// addPendingLocked adds n to the number of uncommitted changes in each of trees, and tells whether that is recorded.
func (c *Cache) addPendingLocked(trees []file.Ino, n int) bool {
	before := len(c.pending)
	for _, tree := range trees {
		if c.pending[tree] += n; c.pending[tree] == 0 {
			delete(c.pending, tree)
		}
	}
	return len(c.pending) == before || c.recordLocked()
}
