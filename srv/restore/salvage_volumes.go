package restore

import (
	"maps"
	"math"
	"path"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
	"missingos/storage/machine/data"
	"missingos/storage/machine/job"
)

// This file keeps tasks from starting on empty volumes in place of those that a salvage has lost. It makes their
// sources expected (docs/design/volumes.md#missing-sources), and the leader of jobs releases those that are in place.

// maxIndexedSources of a volume with $DC_INDEX are looked at.
const maxIndexedSources = 10_000

// A volumeGuard has the sources that the jobs group knows of, by their paths.
type volumeGuard struct {
	sources map[string]*work.Volume
	above   map[string]bool // the sources and the directories above them
	lost    map[string]bool // those of above that may have lost entries
	emptied map[string]bool // the sources that have lost a file
}

func newVolumeGuard(jobs storage.Reader) *volumeGuard {
	g := &volumeGuard{
		sources: map[string]*work.Volume{}, above: map[string]bool{},
		lost: map[string]bool{}, emptied: map[string]bool{},
	}
	for _, j := range job.List(jobs, "", math.MaxInt) {
		if !j.Ended() || j.Kind.Endless() {
			g.addSpec(j, job.Spec(jobs, j.Id, j.Version))
		}
	}
	for _, v := range slices.Concat(slices.Collect(job.Volumes(jobs, 0)), slices.Collect(job.Disks(jobs, 0))) {
		for _, h := range v.Holders {
			v.Uid, v.JobName = h.Uid, h.JobName
		}
		g.add(string(v.Path), v)
	}
	for s := range job.Sources(jobs) {
		g.add(jobspec.DataPath+string(s.Name), s.Volume)
	}
	return g
}

func (g *volumeGuard) addSpec(j *work.Job, version *work.Version) {
	spec, err := jobspec.ParseKept(version.GetSpec(), version.GetSbatch())
	if err != nil { // then it never runs
		return
	}
	for _, v := range spec.Volumes {
		if v.Source == "" || v.IsSnapshot() {
			continue
		}
		count := 1
		if v.PerIndex() {
			count = min(spec.Count, maxIndexedSources)
		}
		for task := range uint32(count) {
			like := &work.Volume{JobName: j.Name, Uid: j.Owner.GetUid()}
			source := v.SourceFor(map[string]string{
				"DC_INDEX": strconv.Itoa(spec.Index(task)), "DC_JOB": j.Name, "DC_NODE": "\x00",
			})
			if before, _, perNode := strings.Cut(source, "\x00"); perNode {
				source = path.Dir(before)
			} else if v.DiskMiB > 0 {
				like.Image = math.MaxUint64
			}
			g.add(source, like)
		}
	}
}

// add notes a source without its inode, so that no empty directory is taken for it.
func (g *volumeGuard) add(source string, like *work.Volume) {
	if !strings.HasPrefix(source, jobspec.DataPath) {
		return
	}
	g.sources[source] = &work.Volume{
		Path: []byte(source), Dir: true, Image: like.Image, JobName: like.JobName, Uid: like.Uid,
	}
	for p := source; p != "/"; p = path.Dir(p) {
		g.above[p] = true
	}
}

// note takes what the salvage of the files reports.
func (g *volumeGuard) note(subject, problem string) {
	if (problem == data.LostFile || problem == data.LostEntries) && g.above[subject] {
		g.lost[subject] = true
	}
	if dir := path.Dir(subject); problem == data.LostFile && g.sources[dir] != nil {
		g.emptied[dir] = true
	}
}

// expect records the sources that may have lost their content, or all if records of expected sources may be lost.
func (g *volumeGuard) expect(e *edit.Editor, all bool) {
	for _, source := range slices.Sorted(maps.Keys(g.sources)) {
		doubtful := all || g.emptied[source]
		for p := source; p != "/"; p = path.Dir(p) {
			doubtful = doubtful || g.lost[p]
		}
		if !doubtful {
			continue
		}
		expected := &command.JobsSource{
			Name: []byte(strings.TrimPrefix(source, jobspec.DataPath)), Volume: g.sources[source],
		}
		body, err := proto.Marshal(&command.JobsCommand{Version: job.Version, Op: &command.JobsCommand_Volumes{
			Volumes: &command.JobsVolumes{ExpectSources: []*command.JobsSource{expected}},
		}})
		e.Fail(err)
		e.Do(func(tx storage.Tx) {
			_, err := job.New().Apply(tx, body)
			e.Fail(err)
		})
	}
}

// guardVolumes edits the jobs group of a salvage, after the new node has its id.
func (r *restorer) guardVolumes(e *edit.Editor) {
	if r.volumes != nil {
		r.volumes.expect(e, r.lostSources)
	}
	if r.lostLocals {
		hold := work.NewRecoveryHold(uint64(r.node), r.nodeName)
		hold.Id = r.result.Floor
		e.Do(func(tx storage.Tx) { job.RecoverVolumes(tx, []*work.LocalVolume{hold}) })
	}
}
