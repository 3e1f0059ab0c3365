package driver

import (
	"path/filepath"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc/work"
)

// TaskOf returns what was started for an attempt, or nil if this node has no record of it. The result must not be
// changed. It has a Spec only while the task runs.
func (d *Driver) TaskOf(a *work.Attempt) *Task {
	if p := d.process(a.Name()); p != nil {
		return p.Task()
	}
	var r record
	if readJSON(filepath.Join(d.dir(a.Name()), shim.BriefFile), &r) != nil {
		return nil
	}
	return r.Task
}
