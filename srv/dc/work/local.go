package work

import "fmt"

// A LocalKey identifies a local volume. It does not depend on a job's id, so a later job of that name finds it.
type LocalKey struct {
	UID   uint32
	Job   string
	Index uint32
	Name  string
}

// RecoveryHold is the key of a record that stands for the local volumes whose records a recovery may have lost. While
// it exists no local volume is created, since it might take the place of one of those. No job can have its name.
var RecoveryHold = LocalKey{Job: ".recovery", Name: "hold"}

// NewRecoveryHold returns the record of [RecoveryHold] on a node, without an id. Only root may remove it.
func NewRecoveryHold(node uint64, nodeName string) *LocalVolume {
	return &LocalVolume{
		JobName: RecoveryHold.Job, Name: RecoveryHold.Name, ByRoot: true, Node: node, NodeName: nodeName,
	}
}

// HeldBack says why a task does not get the volume k while [RecoveryHold] exists.
func (k LocalKey) HeldBack() string {
	return fmt.Sprintf("its local volume %s/%d/%s has no record, but `dcd recover` may have lost one; "+
		"root allows new, empty volumes with `dcctl volume rm %s/0/%s`",
		k.Job, k.Index, k.Name, RecoveryHold.Job, RecoveryHold.Name)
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
