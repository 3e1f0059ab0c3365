package work

import "fmt"

// A LocalKey identifies a local volume. It does not depend on a job's id, so a later job of that name finds it.
type LocalKey struct {
	UID   uint32
	Job   string
	Index uint32
	Name  string
}

// Key returns the key of v.
func (v *LocalVolume) Key() LocalKey { return LocalKey{v.Uid, v.JobName, v.Index, v.Name} }

// Label is what users call the volume: JOB/INDEX/NAME, with @UID for all but its owner.
func (v *LocalVolume) Label(viewer uint32) string {
	label := fmt.Sprintf("%s/%d/%s", v.JobName, v.Index, v.Name)
	if viewer != v.Uid {
		label += fmt.Sprint("@", v.Uid)
	}
	return label
}
