package driver

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// An identity names a process for ever, as a pid alone does not.
type identity struct {
	Boot  string
	PID   int
	Start int64
}

// stat gives the fields of /proc/PID/stat, numbered as in proc(5) from 3 on; zeros if the process is gone.
func stat(pid int) (fields [25]int64) {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	for i, f := range bytes.Fields(text[bytes.LastIndexByte(text, ')')+1:]) {
		if i+3 < len(fields) {
			fields[i+3], _ = strconv.ParseInt(string(f), 10, 64)
		}
	}
	return fields
}

func startTime(pid int) int64 { return stat(pid)[22] }

// Recover takes over the tasks that an earlier daemon has left running, and begins to kill whatever else is in this node's cgroups. It is called once, first.
func (d *Driver) Recover() (adopted []*Process) {
	defer d.unadopted.Store(nil)
	withDisks := d.disks.Resume(d.cfg.Disks.Inherited)
	defer d.followEndedUsers(withDisks)
	inGroups := map[string]bool{}
	for _, dir := range slices.Concat(d.group.dirs(), d.former.dirs()) {
		for _, name := range subgroups(dir) {
			inGroups[name] = true
		}
	}
	entries, _ := os.ReadDir(d.dir(""))
	for _, e := range entries {
		p := d.newProcess(e.Name())
		p.reapProxy()
		if !p.findShim() {
			if len(inGroups) > 0 && p.shim.Boot == d.boot && p.load() == nil && inGroups[p.Group.name()] { // it has ended meanwhile
				p.follow()
				delete(inGroups, p.Group.name())
			}
			continue
		}
		p.touch() // this daemon does not know what is open in it
		if err := p.adopt(); err != nil {
			d.cfg.Log.Warn("a task cannot be taken over and is killed", "task", p.name, "err", err)
			p.killShim()
		} else {
			p.undoStops()
			adopted = append(adopted, p)
		}
		p.holdImages()
		p.follow()
		delete(inGroups, p.Group.name())
	}
	for name := range inGroups {
		p := d.newProcess("stray." + name)
		p.Group = d.group.child(name)
		if slices.Contains(subgroups(d.former.V2), name) {
			p.Group.V2 = d.former.child(name).V2
		}
		p.follow()
	}
	d.startImageCache()
	return adopted
}

func (p *Process) findShim() bool {
	fd, ok := p.findProcess(identityFile, &p.shim)
	if ok {
		p.hold(fd)
	}
	return ok
}

// findProcess reads an identity from a file of the task, and opens a pidfd if that process still exists.
func (p *Process) findProcess(file string, id *identity) (pidfd int, ok bool) {
	if readJSON(p.path(file), id) != nil || id.Boot != p.driver.boot {
		return 0, false
	}
	fd, err := unix.PidfdOpen(id.PID, 0)
	if err != nil {
		return 0, false
	}
	if startTime(id.PID) != id.Start { // asked after the descriptor was got, so that is of this process
		_ = unix.Close(fd)
		return 0, false
	}
	return fd, true
}

func (p *Process) load() error {
	var r record
	p.Group = p.driver.group.child(p.name)
	err := readJSON(p.path(shim.BriefFile), &r)
	if err == nil {
		r.Task.Spec, err = jobspec.ParseKept(r.Task.Text, r.Task.Sbatch)
	}
	if err == nil {
		p.record = r
	}
	return err
}

func (p *Process) adopt() (err error) {
	p.adopted = true
	if err := p.load(); err != nil {
		return err
	}
	for _, dir := range p.Group.dirs() {
		if _, err := os.Stat(dir); err != nil {
			return err
		}
	}
	p.Task().Adopted = true
	p.loadLease()
	if reason := p.lost(); reason != "" { // before any request that it has queued is served
		return errors.New(reason)
	}
	if !p.Sandbox && p.holdsDeadMount() {
		exit := shim.Exit{Code: 128 + int(unix.SIGKILL), Cause: shim.Lost, Reason: strandedReason}
		_ = writeJSON(p.path(shim.ExitFile), exit) // without it, only the reason differs
		return errors.New(strandedReason)
	}
	p.limitAgain()
	if p.conn, err = p.dial(); err != nil {
		return err
	}
	if err := p.send(shim.Order{}); err != nil || !p.Tree {
		return err
	}
	if p.driver.cfg.Tree == nil {
		return errors.New("this daemon serves no tree")
	}
	left, _ := os.ReadFile(p.path(treeFile))
	if err := os.RemoveAll(p.path(treeFile)); err != nil { // it must not be taken for what this daemon has left
		return err
	}
	device, err := unix.PidfdGetfd(int(p.pidfd.Fd()), shim.DeviceFD, 0)
	if err != nil {
		return err
	}
	defer unix.Close(device)
	return p.serveTree(device, left)
}

// serveTree has the shim's FUSE connection served.
func (p *Process) serveTree(device int, left []byte) (err error) {
	task := *p.Task()
	task.TreePath = fmt.Sprintf("/proc/%d/root%s", p.shim.PID, shim.TreePath)
	p.tree, err = p.driver.cfg.Tree(&task, device, left, p.berth.tie)
	return err
}

// ended stands for an attempt whose shim is gone.
func (d *Driver) ended(name string) *Process {
	p := d.newProcess(name)
	_ = p.load()                                                                  // without a record it was lost before it began
	if _, err := os.Lstat(p.path(identityFile)); errors.Is(err, os.ErrNotExist) { // it never had a berth, or has passed it on
		p.Group = group{}
	}
	p.follow()
	return p
}

// Find gives an attempt that was started here; nil if it was not.
func (d *Driver) Find(a *work.Attempt) *Process {
	if p := d.process(a.Name()); p != nil {
		return p
	}
	if _, err := os.Lstat(d.dir(a.Name())); err != nil {
		return nil
	}
	return d.ended(a.Name())
}

// settled is how long after its end a task is left as it is, for who is still reading it.
const settled = 30 * time.Second

// Prune removes what is old of ended tasks, but for those that are needed, and images that have not been used for long.
func (d *Driver) Prune(now time.Time, needed func(name string) bool) error {
	type ended struct {
		name string
		at   time.Time
	}
	var all []ended
	entries, err := os.ReadDir(d.dir(""))
	for _, e := range entries {
		if info, err := e.Info(); err == nil && now.Sub(info.ModTime()) > settled && d.process(e.Name()) == nil && !needed(e.Name()) {
			all = append(all, ended{e.Name(), info.ModTime()})
		}
	}
	slices.SortFunc(all, func(a, b ended) int { return b.at.Compare(a.at) })
	kept := map[bool]int{} // apart, so that an array does not push out the only copy of some output
	for _, t := range all {
		unsealed, age := thin(d.dir(t.name)), now.Sub(t.at)
		if kept[unsealed]++; kept[unsealed] > dc.MaxEndedTasks || age > dc.JobAge || !unsealed && age > dc.TaskFilesAge {
			err = errors.Join(err, os.RemoveAll(d.dir(t.name)))
		} else {
			err = errors.Join(err, d.thinDisk(t.name))
		}
	}
	used := map[string]bool{}
	for _, p := range d.processes() {
		for _, root := range p.imageRoots() {
			used[root] = true
		}
	}
	return errors.Join(err, d.images.Prune(now, used), d.pruneAccounts(now))
}

// thin removes what nobody will ask for, and tells whether the only copy of some output is here.
func thin(dir string) (unsealed bool) {
	entries, _ := os.ReadDir(dir)
	sealed := slices.ContainsFunc(entries, func(e os.DirEntry) bool { return e.Name() == sealedFile })
	for _, e := range entries {
		output := strings.HasPrefix(e.Name(), "std")
		syslog := strings.HasPrefix(e.Name(), shim.SyslogStream)
		temporary := slices.Contains([]string{shim.TempDir, shim.VarDir, shim.BundleDir, shim.ScratchDir}, e.Name())
		if output && sealed || syslog || temporary {
			_ = os.RemoveAll(filepath.Join(dir, e.Name())) // or with the whole directory
		}
		unsealed = unsealed || output && !sealed
	}
	return unsealed
}
