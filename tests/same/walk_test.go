package same

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
	"unicode/utf8"

	"golang.org/x/sys/unix"
)

// An entry is what the walk has found at one path.
type entry struct {
	Path    string
	Fields  map[string]string // from stat, the extended attributes and errors
	Content string            // of a generated file

	at string // a short path to it
}

var (
	// stored matches the files whose bytes, size and times a user has given them. All others are generated.
	stored = regexp.MustCompile(`^(data|kv|lock)(/|$)`)
	// control matches the generated files within those trees.
	control = regexp.MustCompile(`/\.dc(/[^/]+(/[^/]+)?)?$`)
	// past matches what looks like a control file, but is at the top of a snapshot, the trash or a replica.
	past = regexp.MustCompile(`^data.*/\.dc/(snapshots|trash)/|/\.dc/stale/`)
	// twins matches the commonest files whose content is also there as JSON.
	twins = regexp.MustCompile(`^(jobs|debug)/.*/(status|usage|waits)$|/\.dc/(stat|addresses)$|^proc/\.dc/ps$`)
	// processes matches the directories that list the processes of the machine on which the test runs.
	processes = regexp.MustCompile(`^proc/[^./]+$`)
)

func isStored(name string) bool {
	return stored.MatchString(name) && (!control.MatchString(name) || past.MatchString(name))
}

// printWalk prints the entries of a mount, and those of further paths that no listing shows. Reading a file that is
// listed neither blocks nor takes a message.
func printWalk(mount string, unlisted []string) error {
	if err := os.Chdir(mount); err != nil {
		return err
	}
	w := walker{slots: make(chan struct{}, 8)}
	for _, name := range append(unlisted, ".") {
		w.walk(name, name)
	}
	slices.SortFunc(w.entries, func(a, b entry) int { return strings.Compare(a.Path, b.Path) })
	entries := slices.CompactFunc(w.entries, func(a, b entry) bool { return a.Path == b.Path })
	return json.NewEncoder(os.Stdout).Encode(entries)
}

type walker struct {
	slots chan struct{} // for the entries that are read at once

	mu      sync.Mutex
	entries []entry
}

// walk reads the entry with that name through the path at.
func (w *walker) walk(name, at string) {
	e := entry{Path: name, Fields: map[string]string{}, at: at}
	w.slots <- struct{}{}
	dir, children, err := e.visit()
	<-w.slots
	if err != nil {
		e.Fields["error"] = errors.Unwrap(err).Error()
	}
	if len(e.Fields) > 0 {
		w.mu.Lock()
		w.entries = append(w.entries, e)
		w.mu.Unlock()
	}
	if dir == nil {
		return
	}
	defer dir.Close()
	var all sync.WaitGroup
	for _, child := range children {
		// Most trees are not cached, so each name of a long path would cost a request.
		all.Go(func() { w.walk(path.Join(name, child), fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), child)) })
	}
	all.Wait()
}

// visit fills in the entry if it exists. It returns a directory open, with the names in it.
func (e *entry) visit() (dir *os.File, children []string, err error) {
	info, err := os.Lstat(e.at)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil, nil
	} else if err != nil {
		return nil, nil, err
	}
	e.describe(info)
	switch {
	case info.Mode()&fs.ModeSymlink != 0:
		e.Fields["target"], err = os.Readlink(e.at)
	case info.Mode().IsRegular() && !twins.MatchString(e.Path):
		var content []byte
		if content, err = os.ReadFile(e.at); isStored(e.Path) {
			e.Fields["content"] = printable(content)
		} else {
			e.Content = string(content)
		}
	case info.IsDir() && !processes.MatchString(e.Path):
		if dir, err = os.Open(e.at); err == nil {
			children, err = dir.Readdirnames(0)
		}
		if !slices.Contains(children, ".dc") && !strings.Contains("/"+e.Path+"/", "/.dc/") {
			children = append(children, ".dc")
		}
	}
	return dir, children, err
}

func (e *entry) describe(info fs.FileInfo) {
	st := info.Sys().(*syscall.Stat_t)
	e.Fields["st_mode"], e.Fields["st_owner"] = info.Mode().String(), fmt.Sprint(st.Uid, ":", st.Gid)
	if isStored(e.Path) {
		e.Fields["mtime"] = fmt.Sprint(st.Mtim.Nano())
		if !info.IsDir() {
			e.Fields["size"], e.Fields["links"] = fmt.Sprint(st.Size), fmt.Sprint(st.Nlink)
		}
		if strings.HasPrefix(e.Path, "data/") {
			e.Fields["inode"], e.Fields["device"] = fmt.Sprint(st.Ino), fmt.Sprint(st.Rdev)
			e.Fields["atime"], e.Fields["ctime"] = fmt.Sprint(st.Atim.Nano()), fmt.Sprint(st.Ctim.Nano())
		}
		e.describeAttributes()
	}
}

func (e *entry) describeAttributes() {
	buffer := make([]byte, 64<<10)
	n, _ := unix.Llistxattr(e.at, buffer) // not every tree lists them
	names := strings.Split(string(buffer[:max(n, 0)]), "\x00")
	if !strings.HasPrefix(e.Path, "data") {
		names = append(names, "user.dc.ttl", "user.dc.version")
	}
	for _, name := range names {
		if n, err := unix.Lgetxattr(e.at, name, buffer); err == nil {
			e.Fields[name] = printable(buffer[:n])
		}
	}
	if left, err := time.ParseDuration(e.Fields["user.dc.ttl"]); err == nil {
		e.Fields["user.dc.ttl"] = left.Round(24 * time.Hour).String() // it counts down from whole days
	}
}

func printable(content []byte) string {
	if len(content) > 200 || !utf8.Valid(content) {
		return fmt.Sprintf("sha256 %x", sha256.Sum256(content))
	}
	return string(content)
}
