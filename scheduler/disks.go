package scheduler

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
)

// This file has what the cell knows of disks (docs/design/volumes.md#placing-the-tasks-of-a-disk).

// A FoundDisk is where a source has led when the leader followed it with a job's rights.
type FoundDisk struct {
	Dir       uint64 // the inode; 0 if it is not known, or the job may not use it
	Untrusted bool   // only workers may mount it
}

// A diskUse is the source of a disk in one job, with its variables replaced.
type diskUse struct {
	job    *Job
	source string
}

// A diskKey is equal for uses of the same disk. It has either submitter and source, or dir. Anybody can write any
// source into a spec, so the text counts only among the jobs of one submitter.
type diskKey struct {
	submitter, source string
	dir               uint64
}

// A diskIndex leads from a disk to its tasks.
type diskIndex struct {
	uses    map[diskKey]map[diskUse]bool
	holders map[uint64][]Allocation // by directory; they are on one node
	held    map[uint64][]uint64     // the directories, by fencing token
}

// jobDisks is a job's part of the index.
type jobDisks struct {
	submitter string
	versions  []uint32                // those with disks
	indexes   uint32                  // of each version
	tasks     map[string][]Allocation // by source, whether they are desired or not
	found     map[string]FoundDisk    // by source
}

// A worker meets both. A full member can have an operator's label role=worker, and then also has dc.member.
var (
	onWorker    = jobspec.Constraint{Label: "role", Op: "==", Value: "worker"}
	notOnMember = jobspec.Constraint{Label: "dc.member", Op: "!=", Value: "true"}
)

func (n *Node) isWorker() bool {
	return n.Labels[onWorker.Label] == onWorker.Value && n.Labels[notOnMember.Label] != notOnMember.Value
}

func newDiskIndex() diskIndex {
	return diskIndex{map[diskKey]map[diskUse]bool{}, map[uint64][]Allocation{}, map[uint64][]uint64{}}
}

// HeldDisks returns the directories of the disks that the attempt with a fencing token holds. The slice is the cell's.
func (c *Cell) HeldDisks(fence uint64) []uint64 { return c.disks.held[fence] }

// DiskTasks returns the tasks whose sources are known to lead to the disk in a directory, once for each version.
func (c *Cell) DiskTasks(dir uint64) (tasks []Allocation) {
	for u := range c.disks.uses[diskKey{dir: dir}] {
		tasks = append(tasks, u.job.disks.tasks[u.source]...)
	}
	return tasks
}

// NoteDisk takes in where a source of a job leads.
func (c *Cell) NoteDisk(j *Job, source string, found FoundDisk, news *News) {
	u := diskUse{j, source}
	if j.disks == nil || j.disks.tasks[source] == nil || u.found() == found {
		return
	}
	c.disks.remove(u)
	j.disks.found[source] = found
	c.disks.add(u)
	news.Disks = true
}

func (u diskUse) found() FoundDisk { return u.job.disks.found[u.source] }

func (u diskUse) keys() []diskKey {
	keys := []diskKey{{submitter: u.job.disks.submitter, source: u.source}}
	if dir := u.found().Dir; dir != 0 {
		keys = append(keys, diskKey{dir: dir})
	}
	return keys
}

func (x *diskIndex) add(u diskUse) {
	for _, key := range u.keys() {
		if x.uses[key] == nil {
			x.uses[key] = map[diskUse]bool{}
		}
		x.uses[key][u] = true
	}
}

func (x *diskIndex) remove(u diskUse) {
	for _, key := range u.keys() {
		delete(x.uses[key], u)
		if len(x.uses[key]) == 0 {
			delete(x.uses, key)
		}
	}
}

// diskSource returns the source of a volume if it is a disk that has a say in the task's node, and otherwise "".
func (a Allocation) diskSource(v jobspec.Volume) string {
	switch j := a.Version.Job; {
	case !v.IsDisk() || v.PerNode() || j.Kind.PerNode():
		return ""
	case strings.Contains(v.Source, "$"):
		return v.SourceFor(map[string]string{"DC_INDEX": strconv.Itoa(a.Version.Index(a.Index)), "DC_JOB": j.Name})
	}
	return v.Source
}

func (a Allocation) diskUses() (uses []diskUse) {
	for _, v := range a.Version.Volumes {
		if source := a.diskSource(v); source != "" {
			uses = append(uses, diskUse{a.Version.Job, source})
		}
	}
	return uses
}

func (a Allocation) needsWorker() bool {
	return slices.ContainsFunc(a.diskUses(), func(u diskUse) bool { return u.found().Untrusted })
}

// indexJob brings the index up to date with a job's versions and count. by is who has submitted it.
func (x *diskIndex) indexJob(j *Job, by *work.Delegation) {
	var versions []uint32
	for number, v := range j.Versions {
		if v.HasDisk() {
			versions = append(versions, number)
		}
	}
	slices.Sort(versions)
	was, indexes := j.disks, max(j.Count+j.surge(), j.Top)
	if was != nil && was.indexes == indexes && slices.Equal(was.versions, versions) {
		return
	}
	x.dropJob(j)
	if len(versions) == 0 {
		return
	}
	by = by.OrOwner(j.Owner)
	is := &jobDisks{
		submitter: fmt.Sprint(j.Owner.GetUid(), by.Subject, by.Parents, by.Narrowed),
		versions:  versions, indexes: indexes, tasks: map[string][]Allocation{}, found: map[string]FoundDisk{},
	}
	if by.Narrowed { // two narrowed logins of one user may reach different disks
		is.submitter += fmt.Sprint(j.latest().Mounts)
	}
	for _, number := range versions {
		for index := range indexes {
			a := Allocation{j.Versions[number], index}
			for _, u := range a.diskUses() {
				is.tasks[u.source] = append(is.tasks[u.source], a)
			}
		}
	}
	if was != nil {
		is.found = was.found
		maps.DeleteFunc(is.found, func(source string, _ FoundDisk) bool { return is.tasks[source] == nil })
	}
	j.disks = is
	for source := range is.tasks {
		x.add(diskUse{j, source})
	}
}

func (x *diskIndex) dropJob(j *Job) {
	if j.disks == nil {
		return
	}
	for source := range j.disks.tasks {
		x.remove(diskUse{j, source})
	}
	j.disks = nil
}

// addHolders takes in the holders of a disk that are still on their node.
func (c *Cell) addHolders(v *work.Volume, news *News) {
	for _, h := range v.Holders {
		j := c.jobs[h.Job]
		if j == nil || !j.task(h.Task).Active() || j.Tasks[h.Task].Fence != h.Fence {
			continue
		}
		a := j.allocation(j.Tasks[h.Task])
		if !slices.Contains(c.disks.held[h.Fence], v.Ino) {
			c.disks.held[h.Fence] = append(c.disks.held[h.Fence], v.Ino)
			c.disks.holders[v.Ino] = append(c.disks.holders[v.Ino], a)
		}
		if a.Version.err == nil {
			c.NoteDisk(j, a.diskSource(a.Version.Volumes[h.Volume]), FoundDisk{v.Ino, c.nodeOf(a).isWorker()}, news)
		}
		news.Disks = true
	}
}

// dropHolder takes in that an attempt has left its node.
func (x *diskIndex) dropHolder(a Allocation, fence uint64) {
	for _, dir := range x.held[fence] {
		x.holders[dir] = slices.DeleteFunc(x.holders[dir], func(other Allocation) bool { return other == a })
		if len(x.holders[dir]) == 0 {
			delete(x.holders, dir)
		}
	}
	delete(x.held, fence)
}

func (c *Cell) holdsDisks(a Allocation) bool { return len(c.disks.held[a.Task().Fence]) > 0 }

// holderNode returns the node of the holders of the directory to which a use is known to lead; nil if there is none.
func (c *Cell) holderNode(u diskUse) *Node {
	if holders := c.disks.holders[u.found().Dir]; len(holders) > 0 {
		return c.nodeOf(holders[0])
	}
	return nil
}

func (c *Cell) nodeOf(a Allocation) *Node { return c.byID[a.Task().Node] }

func (j *Job) allocation(t *work.Task) Allocation { return Allocation{j.Versions[t.Version], t.Index} }
