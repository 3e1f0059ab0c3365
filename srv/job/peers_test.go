package job

import (
	"bytes"
	"slices"
	"testing"

	"missingos/scheduler"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
	"missingos/storage/command"
)

func TestOnlyASubmitterWithTheSameRightsChangesThePeersOfRunningTasks(t *testing.T) {
	for _, delegation := range []*work.Delegation{nil, {Contained: true}, {Narrowed: true}, {Parents: []string{"a"}}} {
		j := &scheduler.Job{Job: &work.Job{Version: 2}, Versions: map[uint32]*scheduler.Version{
			1: {Spec: &jobspec.Spec{ExposeAll: true}, Record: &work.Version{}},
			2: {Spec: &jobspec.Spec{ExposeAll: true, Accept: []string{"web"}}, Record: &work.Version{Delegation: delegation}},
		}}
		var digests [][]byte
		for _, v := range j.Versions {
			v.Job = j
			c := &command.JobsSubmit{Version: v.Record, Shape: v.Shape()}
			digestRights(c, v.Spec)
			digests = append(digests, c.Shape.Digest)
		}
		kept, told := bytes.Equal(digests[0], digests[1]), slices.Contains(latestPeers(j.Versions[1]).GetAccept(), "web")
		if want := delegation == nil; kept != want || told != want {
			t.Errorf("%v: the tasks are kept: %t, and accept the new peer: %t", delegation, kept, told)
		}
	}
}
