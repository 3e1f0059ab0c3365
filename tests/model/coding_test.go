package model

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/file"
	"missingos/tests/internal/daemons"
)

const maxCodedFiles = 4 // in a directory, without those of its snapshot

// incompressible is the source of the content, since blocks that compress well keep their copies.
var incompressible = sync.OnceValue(func() string {
	random := make([]byte, 8<<20)
	_, _ = rand.NewChaCha8([32]byte{1}).Read(random)
	return string(random)
})

// A codedDir is a directory of large files that one client changes and reads, and whose erasure code it switches.
//
// The nodes after the third read a file only while its large extents are coded. Their first read of a block thus comes
// from pieces, and so does all that their caches have of it.
type codedDir struct {
	*world
	name     string
	names    int          // that it has used
	snapshot string       // the name of the one that it has, if any
	versions []*codedFile // all that there have been

	fetched      map[nodeBlock]bool
	firstReads   map[string]int // of coded blocks, by their code
	duringFaults int            // of those
}

type nodeBlock struct {
	node  int
	block string
}

// A codedFile is a file between two changes.
type codedFile struct {
	path    string // below the directory
	content string
	other   string // after an overwrite has failed, each byte may also be as here
	valid   span   // To is zero until the next change begins
}

func startCoding(w *world) workload {
	var dirs []*codedDir
	for i, code := range []string{"2+2", "3+2"} {
		d := &codedDir{
			world: w, name: fmt.Sprint("data/coded-", i), fetched: map[nodeBlock]bool{}, firstReads: map[string]int{},
		}
		w.prepare(d.name)
		d.codeAll(code)
		w.spawn(d.name, 400*time.Millisecond, d.step)
		dirs = append(dirs, d)
	}
	return workload{
		check: func() {
			for _, d := range dirs {
				d.check()
			}
		},
		checkUncached: func(node int) {
			for _, d := range dirs {
				d.readAll(node)
			}
		},
		checkRestored: func(mount string, backup span) {
			for _, d := range dirs {
				for _, f := range d.versions {
					if f.valid.From.Before(backup.From) && (f.valid.To.IsZero() || f.valid.To.After(backup.To)) {
						w.await(d.name, func() error { return f.compare(mount + "/" + d.name) })
					}
				}
			}
		},
	}
}

func (d *codedDir) top(node int) string { return d.mount(node) + "/" + d.name }

// files returns the present files whose paths have a prefix.
func (d *codedDir) files(prefix string) []*codedFile {
	return slices.DeleteFunc(slices.Clone(d.versions), func(f *codedFile) bool {
		return !f.valid.To.IsZero() || !strings.HasPrefix(f.path, prefix)
	})
}

func (d *codedDir) add(path, content, other string) {
	d.versions = append(d.versions, &codedFile{path, content, other, span{From: time.Now()}})
}

// newName never repeats a name, since a call that has failed may still take effect.
func (d *codedDir) newName(prefix string) string {
	d.names++
	return fmt.Sprint(prefix, d.names)
}

func (d *codedDir) step(c *client) error {
	node, live := c.node(), d.files("/file")
	data := incompressible()[c.random.IntN(2<<20):]
	large := file.MinCodedBytes + pick(c.random, 0, 1, c.random.IntN(1<<18), c.random.IntN(1<<20), c.random.IntN(4<<20))
	switch choice := c.random.IntN(30); {
	case len(live) > maxCodedFiles:
		return d.remove(node, pick(c.random, live...))
	case choice < 3:
		return d.create(node, data[:large])
	case choice < 6:
		f := pick(c.random, live...)
		data = data[:min(pick(c.random, 100, 100_000, large), len(f.content))]
		return d.overwrite(node, f, c.random.IntN(len(f.content)-len(data)+1), data)
	case choice == 6:
		return d.clone(node, pick(c.random, d.files("")...))
	case choice == 7:
		return d.toggleSnapshot(node)
	case choice == 8:
		return d.control(node, "code "+pick(c.random, "2+2 after 0s", "2+2 after 0s", "3+2 after 0s", "off"))
	case choice < 12:
		return d.read(node, pick(c.random, d.files("")...))
	case d.victim.Load() != 0: // the last node keeps its first reads for the times when pieces are missing
		return d.readPieces(pick(c.random, codingNodes-1, codingNodes), pick(c.random, live...))
	}
	return d.readPieces(codingNodes-1, pick(c.random, live...))
}

func (d *codedDir) control(node int, line string) error {
	err := control(d.top(node), line)
	d.note(d.name, "n%d: %s: %v", node, line, err)
	if errors.Is(err, unix.EINVAL) && strings.HasPrefix(line, "code ") { // as it is while too many nodes are dead
		return fmt.Errorf("%s: %v: %w", line, err, errNotYet)
	}
	return err
}

func (d *codedDir) write(node int, path string, flags, offset int, data string) error {
	err := withFile(d.top(node)+path, os.O_WRONLY|flags, func(f *os.File) error {
		if _, err := f.WriteAt([]byte(data), int64(offset)); err != nil {
			return err
		}
		return f.Sync()
	})
	d.note(d.name, "n%d writes %d bytes at %d to %s: %v", node, len(data), offset, path, err)
	return err
}

func (d *codedDir) create(node int, data string) error {
	name := d.newName("/file")
	err := d.write(node, name, os.O_CREATE|os.O_EXCL, 0, data)
	if err == nil {
		d.add(name, data, "")
	}
	return err
}

func (d *codedDir) overwrite(node int, f *codedFile, offset int, data string) error {
	if f.other != "" {
		return d.read(node, f)
	}
	f.valid.To = time.Now()
	next := f.content[:offset] + data + f.content[offset+len(data):]
	if err := d.write(node, f.path, 0, offset, data); err != nil {
		d.add(f.path, f.content, next)
		return err
	}
	d.add(f.path, next, "")
	return nil
}

func (d *codedDir) clone(node int, f *codedFile) error {
	name := d.newName("/file")
	err := d.control(node, "clone "+f.path[1:]+" "+name[1:])
	if err == nil {
		d.add(name, f.content, f.other)
	}
	return err
}

func (d *codedDir) remove(node int, f *codedFile) error {
	f.valid.To = time.Now()
	d.note(d.name, "n%d removes %s", node, f.path)
	return unix.Unlink(d.top(node) + f.path)
}

func (d *codedDir) toggleSnapshot(node int) error {
	if name := d.snapshot; name != "" {
		d.forgetSnapshot()
		return d.control(node, "drop-snapshot "+name)
	}
	name := d.newName("s")
	if err := d.control(node, "snapshot "+name); err != nil {
		return err
	}
	d.snapshot = name
	for _, f := range d.files("/file") {
		d.add(snapshotsDir+name+f.path, f.content, f.other)
	}
	return nil
}

func (d *codedDir) forgetSnapshot() {
	d.snapshot = ""
	for _, f := range d.files(snapshotsDir) {
		f.valid.To = time.Now()
	}
}

func (d *codedDir) read(node int, f *codedFile) error {
	err := f.compare(d.top(node))
	d.note(d.name, "n%d reads %s: %v", node, f.path, err)
	return err
}

func (d *codedDir) readAll(node int) {
	for _, f := range d.files("") {
		d.await(d.name, func() error { return d.read(node, f) })
	}
}

func (f *codedFile) compare(top string) error {
	return withFile(top+f.path, os.O_RDONLY|unix.O_DIRECT, func(opened *os.File) error {
		got := make([]byte, len(f.content)+1)
		n, err := opened.ReadAt(got, 0)
		if err != nil && err != io.EOF {
			return err
		} else if n != len(f.content) {
			return fmt.Errorf("%s gives %d bytes; want %d", f.path, n, len(f.content))
		}
		for i, b := range got[:n] {
			if b != f.content[i] && (f.other == "" || b != f.other[i]) {
				return fmt.Errorf("%s differs at byte %d from what was written", f.path, i)
			}
		}
		return nil
	})
}

// readPieces reads a file if it is coded, and has a block that is new to the node.
func (d *codedDir) readPieces(node int, f *codedFile) error {
	extents, err := d.extents(node, f)
	if err != nil || slices.ContainsFunc(extents, awaitsCode) {
		return err
	}
	var codes []string
	for _, e := range extents {
		if e.Code != "" && !d.fetched[nodeBlock{node, e.Block}] {
			codes = append(codes, e.Code)
		}
	}
	if len(codes) == 0 {
		return nil
	}
	d.note(d.name, "%s is in %v", f.path, extents)
	if err := d.read(node, f); err != nil {
		return err
	}
	for _, e := range extents {
		d.fetched[nodeBlock{node, e.Block}] = true
	}
	d.firstReads[codes[0]]++
	if d.victim.Load() != 0 {
		d.duringFaults++
	}
	return nil
}

func (d *codedDir) extents(node int, f *codedFile) ([]daemons.Extent, error) {
	where, err := readFile(d.top(node) + "/.dc/pieces" + f.path)
	return daemons.Extents(where), err
}

func awaitsCode(e daemons.Extent) bool { return e.Code == "" && e.Bytes >= file.MinCodedBytes }

// codeAll sets a code and adds a file. It waits until all large extents are coded with no piece missing.
func (d *codedDir) codeAll(code string) {
	d.await(d.name, func() error { return d.control(1, "code "+code+" after 0s") })
	d.await(d.name, func() error { return d.create(1, incompressible()[d.names:][:3<<20]) })
	d.await(d.name, func() error {
		coded := false
		for _, f := range d.files("/file") {
			extents, err := d.extents(1, f)
			if err != nil {
				return err
			}
			for _, e := range extents {
				if awaitsCode(e) || e.Code != "" && (e.Code != code || slices.Contains(e.Nodes, "-")) {
					return fmt.Errorf("%s has the extent %v under the code %s: %w", f.path, e, code, errNotYet)
				}
				coded = coded || e.Code != ""
			}
		}
		if !coded {
			return errors.New("no extent is large enough to be coded")
		}
		return nil
	})
}

// check reads everything as the faults have left it. It then has all files coded, which a snapshot may prevent.
func (d *codedDir) check() {
	d.t.Logf("%s: %d versions of files; first reads of coded blocks: %v, of which %d during faults",
		d.name, len(d.versions), d.firstReads, d.duringFaults)
	for node := 1; node <= codingNodes; node++ {
		d.readAll(node)
	}
	d.forgetSnapshot()
	d.await(d.name, func() error {
		left, err := os.ReadDir(d.top(1) + snapshotsDir)
		for _, s := range left {
			if err := d.control(1, "drop-snapshot "+s.Name()); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
		return err
	})
	d.codeAll("2+2")
}
