package driver

import (
	"os"
	"path/filepath"

	"missingos/scheduler/driver/shim"
)

// Silent tells of a task that has ended whether it is known to have written nothing.
func (p *Process) Silent() bool { return p.silent.Load() }

// AttemptDir returns the directory that has all of an attempt's files on this node.
func (d *Driver) AttemptDir(name string) string { return d.dir(name) }

// Attempts lists the attempts, running or ended, that have a directory on this node. The names are those of
// work.Attempt.Name. This and the next two methods only read files, so they also work before Recover and after Close.
func (d *Driver) Attempts() (names []string, err error) {
	entries, err := os.ReadDir(d.dir(""))
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names, err
}

// Recorded returns the task of an attempt, without its Spec, or nil if there is no record of it. If ended is true, its
// output is complete.
func (d *Driver) Recorded(name string) (t *Task, ended bool) {
	var r record
	if readJSON(filepath.Join(d.dir(name), shim.BriefFile), &r) != nil {
		return nil, false
	}
	_, err := os.Lstat(filepath.Join(d.dir(name), shim.ExitFile))
	var id identity
	return r.Task, err == nil || readJSON(filepath.Join(d.dir(name), identityFile), &id) == nil && id.Boot != d.boot
}

// ReadOutput reads one of shim.Streams, or shim.SyslogStream, as shim.ReadOutput does.
func (d *Driver) ReadOutput(name, stream string, off int64, limit int) (data []byte, start, end int64, err error) {
	return shim.ReadOutput(d.dir(name), stream, off, limit)
}
