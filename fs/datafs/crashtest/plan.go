package crashtest

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"time"
)

// The model keeps a copy of the tree for each step, so the tree stays small.
const (
	maxFiles = 30
	maxDirs  = 8
)

// firstDirs exist before the first step.
var firstDirs = []string{"/a", "/b", "/c", "/d"}

// sizes are those of the writes. Most fit in an inode, and the others need a block.
var sizes = []int{10, 100, 100, 700, 700, 3000, 3000, 8192, 8193, 20_000, 150_000}

// New plans a workload of at least n steps. The same seed gives the same steps.
func New(seed uint64, n int) *Workload {
	noise := make([]byte, 1<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise)
	p := planner{
		w: &Workload{seed: seed}, r: rand.New(rand.NewPCG(seed, 0)),
		noise: string(noise), names: map[string]*entry{},
	}
	for _, dir := range firstDirs {
		p.names[dir] = &entry{mode: fs.ModeDir | 0o700}
	}
	p.record()
	onFiles := []func(string){p.replace, p.replace, p.rewrite, p.extend, p.truncate, p.chmod, p.touch, p.move, p.remove}
	for len(p.w.steps) < n {
		files, dirs := p.paths(0), p.paths(fs.ModeDir)
		switch choice := p.r.IntN(100); {
		case len(dirs) < 2 || choice < 8 && len(dirs) < maxDirs:
			p.mkdir(p.newPath())
		case len(files) > maxFiles:
			p.remove(pick(p.r, files))
		case len(files) == 0 || choice < 30:
			p.create(p.newPath())
		case choice < 32:
			p.symlink(p.newPath())
		case choice < 34:
			p.link(pick(p.r, files))
		case choice < 36:
			p.move(pick(p.r, dirs))
		case choice < 38:
			p.remove(pick(p.r, slices.Concat(dirs, p.paths(fs.ModeSymlink))))
		case choice < 39:
			p.sync(pick(p.r, dirs))
		case choice < 40:
			p.sync(pick(p.r, files))
		default:
			pick(p.r, onFiles)(pick(p.r, files))
		}
	}
	return p.w
}

// A planner changes its model of the tree, and then adds the step that makes the same change.
type planner struct {
	w     *Workload
	r     *rand.Rand
	noise string
	names map[string]*entry // hard links share an entry
}

func pick[T any](r *rand.Rand, from []T) T { return from[r.IntN(len(from))] }

func (p *planner) add(text string, do func(dir string) error) {
	p.w.steps = append(p.w.steps, step{text: text, do: do})
	p.record()
}

func (p *planner) record() {
	now := tree{}
	for path, e := range p.names {
		now[path] = *e
	}
	p.w.trees = append(p.w.trees, now)
}

func (p *planner) sorted(keep func(path string) bool) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(p.names)), func(path string) bool { return !keep(path) })
}

func (p *planner) paths(kind fs.FileMode) []string {
	return p.sorted(func(path string) bool { return p.names[path].mode.Type() == kind })
}

// subtree lists top and all below it, parents first.
func (p *planner) subtree(top string) []string {
	return p.sorted(func(path string) bool { return strings.HasPrefix(path+"/", top+"/") })
}

func (p *planner) newPath() string {
	return fmt.Sprint(pick(p.r, append(p.paths(fs.ModeDir), "")), "/", len(p.w.steps)+1)
}

// near returns a new path, mostly in the directory of path: a change that spans two groups is never deferred.
func (p *planner) near(path string) string {
	if p.r.IntN(20) == 0 {
		return p.newPath()
	}
	return fmt.Sprint(path[:strings.LastIndex(path, "/")], "/", len(p.w.steps)+1)
}

func (p *planner) mkdir(path string) {
	p.names[path] = &entry{mode: fs.ModeDir | 0o700}
	p.add("mkdir "+path, func(dir string) error { return os.Mkdir(dir+path, 0o700) })
}

func (p *planner) symlink(path string) {
	p.names[path] = &entry{mode: fs.ModeSymlink | 0o777, content: "to" + path}
	p.add("symlink "+path, func(dir string) error { return os.Symlink("to"+path, dir+path) })
}

func (p *planner) link(from string) {
	to := p.near(from)
	p.names[to] = p.names[from]
	p.add("link "+from+" "+to, func(dir string) error { return os.Link(dir+from, dir+to) })
}

func (p *planner) create(path string) {
	p.names[path] = &entry{mode: 0o600}
	p.write(path, os.O_CREATE|os.O_EXCL)
}

func (p *planner) rewrite(path string) {
	p.names[path].content, p.names[path].mtime = "", 0
	p.write(path, os.O_TRUNC)
}

func (p *planner) extend(path string) { p.write(path, os.O_APPEND) }

// write adds two steps, because an open that creates or truncates is a change of its own.
func (p *planner) write(path string, flags int) {
	w, e := p.w, p.names[path]
	p.add(fmt.Sprintf("open %s with flags %#o", path, flags), func(dir string) (err error) {
		w.open, err = openFile(dir+path, os.O_WRONLY|flags, 0o600)
		return err
	})
	data := p.noise[p.r.IntN(len(p.noise)/2):][:pick(p.r, sizes)]
	e.content, e.mtime = e.content+data, 0
	p.add(fmt.Sprintf("write %d bytes and close", len(data)), func(string) error {
		_, err := w.open.WriteString(data)
		return errors.Join(err, w.open.Close())
	})
}

// replace writes a new file and renames it over path, which is therefore empty after no prefix.
func (p *planner) replace(path string) {
	temporary := p.near(path)
	p.create(temporary)
	p.rename(temporary, path)
}

func (p *planner) move(from string) {
	if to := p.near(from); !strings.HasPrefix(to, from+"/") {
		p.rename(from, to)
	}
}

func (p *planner) rename(from, to string) {
	for _, path := range p.subtree(from) {
		p.names[to+path[len(from):]] = p.names[path]
		delete(p.names, path)
	}
	p.add("rename "+from+" "+to, func(dir string) error { return os.Rename(dir+from, dir+to) })
}

func (p *planner) remove(top string) {
	for _, path := range slices.Backward(p.subtree(top)) {
		delete(p.names, path)
		p.add("remove "+path, func(dir string) error { return os.Remove(dir + path) })
	}
}

func (p *planner) truncate(path string) {
	e := p.names[path]
	if size := len(e.content) / 2; size > 0 {
		e.content, e.mtime = e.content[:size], 0
		p.add("truncate "+path, func(dir string) error { return os.Truncate(dir+path, int64(size)) })
	}
}

func (p *planner) chmod(path string) {
	mode := fs.FileMode(0o600 | p.r.IntN(0o100))
	p.names[path].mode = mode
	p.add("chmod "+path, func(dir string) error { return os.Chmod(dir+path, mode) })
}

func (p *planner) touch(path string) {
	at := time.Unix(1+p.r.Int64N(setTimesBelow-1), 0)
	p.names[path].mtime = at.Unix()
	p.add("set the times of "+path, func(dir string) error { return os.Chtimes(dir+path, at, at) })
}

func (p *planner) sync(path string) {
	p.add("fsync "+path, func(dir string) error { return Sync(dir + path) })
	p.w.steps[len(p.w.steps)-1].sync = true
}

// Sync calls fsync(2) on a file or directory.
func Sync(path string) error {
	f, err := openFile(path, os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}
