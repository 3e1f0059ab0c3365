package model

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"missingos/tests/internal/daemons"
	"missingos/tests/internal/unpolled"
)

const (
	changesPerTree = 250
	quotaBytes     = 64 << 20 // far above what a tree uses
)

// A fileTree is a directory of /dc/data that one client changes, through one node after the other. When the outcome of
// a change is unknown, the client leaves the tree for a new one, since the change may still take effect at any time.
type fileTree struct {
	*client
	name                    string
	trash, quota, writeBack bool
	singleCopies            bool // a directory has had "replicas 1"

	model    tree
	versions []version // the first is the empty tree
	writer   int       // the node of the last change
	changed  string    // and its path
	ended    bool
}

// A version is the result of a change.
type version struct {
	kind     string // the first word of its description
	failed   bool
	listing  listing
	usage    usage
	write    bool // it may have been applied in part
	rollback bool // likewise
	trashed  *trashed
	called   time.Time
	durable  time.Time // since when it or a later version is known to be; zero if never
}

// trashed is a file or directory that a change has moved to the trash.
type trashed struct {
	path  string
	inode uint64
}

// remember notes the inode number before the change. Without a trash, t is nil.
func (t *trashed) remember(top string) error {
	if t == nil {
		return nil
	}
	var st unix.Stat_t
	err := unix.Lstat(top+t.path, &st)
	t.inode = st.Ino
	return err
}

// find returns the path in the trash. Each node has its own entries there, and the newest need not be the right one.
func (t *trashed) find(top string) (string, error) {
	entries, err := os.ReadDir(top + "/.dc/trash")
	first, _, _ := strings.Cut(t.path[1:], "/")
	for _, e := range entries {
		if name, _, _ := strings.Cut(e.Name(), "@"); name == first {
			var st unix.Stat_t
			path := top + "/.dc/trash/" + e.Name() + t.path[1+len(first):]
			if failed := unix.Lstat(path, &st); failed == nil && st.Ino == t.inode {
				return path, nil
			} else if transient(failed) {
				err = failed
			}
		}
	}
	return "", cmp.Or(err, fmt.Errorf("%s is not in the trash: %w", t.path, fs.ErrNotExist))
}

func startFiles(w *world) workload {
	w.prepare("data/files")
	var mu sync.Mutex
	var trees []*fileTree
	for range 4 {
		f, count := &fileTree{ended: true}, 0
		w.spawn("files", 60*time.Millisecond, func(c *client) error {
			if !f.ended && len(f.versions) < changesPerTree {
				return f.step()
			}
			count++
			next, err := newFileTree(c, fmt.Sprintf("tree-%d-%d", c.id, count))
			if err == nil {
				mu.Lock()
				defer mu.Unlock()
				f, trees = next, append(trees, next)
			}
			return err
		})
	}
	return workload{
		check: func() {
			changes, rollbacks := 0, 0
			for _, f := range trees {
				changes += len(f.versions) - 1
				for _, v := range f.versions {
					if v.rollback {
						rollbacks++
					}
				}
				now := time.Now()
				f.check(w.mount(f.writer), span{now, now})
				f.check(w.mount(1+f.writer%daemons.Nodes), span{now, now})
			}
			if err := checkEachKindWorks(trees); err != nil {
				w.fail("files", err)
			}
			w.t.Logf("files: %d changes in %d trees, with %d rollbacks", changes, len(trees), rollbacks)
		},
		checkRestored: func(mount string, backup span) {
			for _, f := range trees {
				if f.versions[0].durable.Before(backup.From) {
					f.check(mount, backup)
				}
			}
		},
	}
}

// checkEachKindWorks finds a kind of change that always fails, and so would pass for the effect of faults.
func checkEachKindWorks(trees []*fileTree) error {
	failures, works := map[string]int{}, map[string]bool{}
	for _, f := range trees {
		for _, v := range f.versions[1:] {
			if works[v.kind] = works[v.kind] || !v.failed; v.failed {
				failures[v.kind]++
			}
		}
	}
	for kind, n := range failures {
		if n > 3 && !works[kind] {
			return fmt.Errorf("%s has failed %d times, and never succeeded", kind, n)
		}
	}
	return nil
}

func newFileTree(c *client, name string) (*fileTree, error) {
	mostly := func(f feature) bool { return c.has(f) && c.random.IntN(3) > 0 }
	f := &fileTree{
		client: c, name: name, trash: mostly(trash), quota: mostly(quotas), writeBack: mostly(writeBack),
		model: tree{"": {mode: fs.ModeDir | 0o755}}, writer: c.node(),
	}
	c.subject = name
	top := f.top(c.mount(f.writer))
	err := os.Mkdir(top, 0o755)
	for _, setting := range []struct {
		on   bool
		line string
	}{{f.trash, "trash 1h"}, {f.quota, fmt.Sprint("quota bytes ", quotaBytes)}, {f.writeBack, "writeback on"}} {
		if setting.on && err == nil {
			err = control(top, setting.line)
			c.note(name, "%s: %v", setting.line, err)
		}
	}
	f.versions = []version{{listing: f.model.listing(), usage: f.model.usage(), durable: time.Now()}}
	return f, err
}

func (f *fileTree) top(mount string) string { return mount + "/data/files/" + f.name }

func (f *fileTree) latest() *version { return &f.versions[len(f.versions)-1] }

func (f *fileTree) step() error {
	if f.random.IntN(4) > 0 {
		return f.changeAny()
	}
	node := f.nextNode()
	if f.random.IntN(5) == 0 {
		return f.compare(node)
	}
	// Reading fills the node's caches, which the next changes must not leave stale.
	path := pick(f.random, f.changed, pick(f.random, f.model.paths(func(string) bool { return true })...))
	got, err := readInode(f.top(f.mount(node)) + path)
	if errors.Is(err, fs.ErrNotExist) {
		got, err = inode{}, nil
	}
	f.note(f.name, "n%d reads %s: %v, %v", node, path, got, err)
	if want := f.latest().listing[path]; err == nil && got != want {
		err = fmt.Errorf("%s on n%d is %v; want %v", path, node, got, want)
	}
	return f.unlessLost(err)
}

// nextNode mostly stays on one node with write-back, which only a node that is alone in a directory uses.
func (f *fileTree) nextNode() int {
	if node := f.node(); !f.writeBack || f.random.IntN(10) == 0 || f.writer == int(f.victim.Load()) && f.id%2 == 0 {
		return node
	}
	return f.writer
}

// compare reads the whole tree. What another node than the writer shows has been committed.
func (f *fileTree) compare(node int) error {
	got := listing{}
	err := got.read(f.top(f.mount(node)), "")
	f.note(f.name, "n%d reads all: %v", node, err)
	if wrong := got.differences(f.latest().listing, nil); err == nil && len(wrong) > 0 {
		err = fmt.Errorf("on n%d:\n%s", node, strings.Join(wrong, "\n"))
	}
	if err == nil && node != f.writer && f.latest().durable.IsZero() {
		f.latest().durable = time.Now()
	}
	return f.unlessLost(err)
}

// unlessLost excuses a wrong answer if write-back has lost changes, and says so at the next fsync.
func (f *fileTree) unlessLost(err error) error {
	if err == nil || transient(err) || !f.latest().durable.IsZero() {
		return err
	}
	if lost := f.sync(); lost != nil {
		return fmt.Errorf("%v; fsync explains that: %w", err, lost)
	}
	return err
}

func (f *fileTree) sync() error {
	err := withFile(f.top(f.mount(f.writer)), os.O_RDONLY, (*os.File).Sync)
	if f.note(f.name, "n%d: fsync: %v", f.writer, err); err != nil {
		f.ended = true
	} else if f.latest().durable.IsZero() {
		f.latest().durable = time.Now()
	}
	return err
}

// change makes a change that has just been made to the model. do gets the path of the tree's top.
func (f *fileTree) change(v version, text string, do func(top string) error) error {
	node := f.nextNode()
	if node != f.writer && f.latest().durable.IsZero() { // or the change could follow one that is lost later
		settle := pick(f.random, f.sync, func() error { return f.compare(node) })
		if err := settle(); err != nil {
			f.ended = true
			return err
		}
	}
	v.listing, v.usage, v.called = f.model.listing(), f.model.usage(), time.Now()
	f.writer = node
	top := f.top(f.mount(node))
	err := v.trashed.remember(top)
	if err == nil {
		err = do(top)
	}
	f.note(f.name, "n%d: change %d, %s: %v", node, len(f.versions), text, err)
	if v.kind, v.failed = strings.Fields(text)[0], err != nil; v.failed {
		f.ended, err = true, f.unlessLost(fmt.Errorf("%s: %w", text, err))
	} else if !f.writeBack {
		v.durable = time.Now()
	}
	if errors.Is(err, errRefused) {
		v.listing, v.usage, v.trashed = f.latest().listing, f.latest().usage, f.latest().trashed
	}
	f.versions = append(f.versions, v)
	return err
}

// check wants a tree that nobody changes to be as it may have been at some moment of the span.
func (f *fileTree) check(mount string, when span) {
	least, most := 0, 0
	for i, v := range f.versions {
		if !v.durable.IsZero() && v.durable.Before(when.From) {
			least = i
		}
		if v.called.Before(when.To) {
			most = i
		}
	}
	f.await(f.name, func() error {
		got := listing{}
		if err := got.read(f.top(mount), ""); err != nil {
			return err
		}
		var problem error
		for i := least; i <= most; i++ {
			if len(got.differences(f.versions[i].listing, nil)) == 0 {
				if problem = f.checkAccounting(f.top(mount), f.versions[i]); problem == nil {
					return nil
				}
			} else if i < most && f.versions[i+1].write &&
				len(got.differences(f.versions[i].listing, f.versions[i+1].listing)) == 0 {
				return nil
			} else if i < most && f.versions[i+1].rollback && got.mixes(f.versions[i].listing, f.versions[i+1].listing) {
				return nil
			} else if i < most && f.versions[i+1].kind == "replace" && got.hasRenameLink(f.versions[i].listing) {
				return nil
			}
		}
		if problem != nil {
			return problem
		}
		return fmt.Errorf("%s is the result of none of the changes %d to %d; compared with the first:\n%s",
			f.top(mount), least, most, strings.Join(got.differences(f.versions[least].listing, nil), "\n"))
	})
}

// checkAccounting checks what a listing does not show: the trash, and the usage that a quota goes by.
func (f *fileTree) checkAccounting(top string, v version) error {
	if v.trashed != nil && !f.filled.Load() {
		if _, err := v.trashed.find(top); err != nil {
			return err
		}
	}
	if !f.quota {
		return nil
	}
	var got usage
	text, err := unpolled.ReadFile(top + "/.dc/stat.json")
	if err == nil {
		err = json.Unmarshal(text, &got)
	}
	if err == nil && got != v.usage {
		return fmt.Errorf("the quota counts %+v instead of %+v: %w", got, v.usage, errNotYet)
	}
	return err
}
