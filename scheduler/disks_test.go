package scheduler_test

import (
	"fmt"
	"hash/crc32"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"missingos/scheduler"
	"missingos/srv/dc/work"
	"missingos/storage/command"
	"missingos/tests/sim/cell"
)

const (
	deniedUser = 9
	diskLabels = " sandbox=true dc.disks=true"
)

var disksWord = regexp.MustCompile(`disks=\S+`)

func withDisks(directives string) string {
	return disksWord.ReplaceAllStringFunc(directives, func(word string) (volumes string) {
		for i, name := range strings.Split(strings.TrimPrefix(word, "disks="), "+") {
			volumes += fmt.Sprintf(" volumes=/v%d=/dc/data/%s:disk=1G", i, name)
		}
		return volumes
	})
}

func (s *stage) allocations() (all []scheduler.Allocation) {
	for _, n := range s.Cell.Nodes() {
		all = append(all, n.Allocations...)
	}
	return all
}

func (s *stage) lacksDisks(a scheduler.Allocation) bool {
	return a.Version.HasDisk() && len(s.Cell.HeldDisks(a.Task().Fence)) == 0
}

// openDisks does what the leader does when the nodes ask for the volumes of their tasks.
func (s *stage) openDisks() {
	if s.untrusted == nil {
		s.untrusted = map[uint64]bool{}
	}
	s.Report(work.Outcome_FAILED, false, func(a scheduler.Allocation) bool {
		return a.Version.Job.Owner.Uid == deniedUser
	})
	for _, a := range s.allocations() {
		if !s.lacksDisks(a) {
			continue
		}
		j, c := a.Version.Job, &command.JobsVolumes{}
		labels := s.Cell.Node(a.Task().Node).Labels
		worker, allowed := labels["role"] == "worker" && labels["dc.member"] == "", true
		for i, v := range a.Version.Volumes {
			source := v.SourceFor(map[string]string{"DC_INDEX": fmt.Sprint(a.Index)})
			dir := uint64(crc32.ChecksumIEEE([]byte(strings.ReplaceAll(source, "link-", ""))))
			s.NoteDisk(j, source, scheduler.FoundDisk{Dir: dir, Untrusted: s.untrusted[dir]})
			allowed = allowed && (worker || !s.untrusted[dir])
			c.TakeDisks = append(c.TakeDisks, &work.Volume{Ino: dir, Image: dir, Holders: []*work.DiskHolder{
				{Job: j.Id, Task: a.Index, Fence: a.Task().Fence, Volume: uint32(i)},
			}})
		}
		if !allowed {
			continue
		}
		if _, err := s.Do(&command.JobsCommand{Op: &command.JobsCommand_Volumes{Volumes: c}}); err == nil && worker {
			for _, v := range c.TakeDisks {
				s.untrusted[v.Ino] = true
			}
		}
	}
}

func anyDiskCommand(t *rapid.T) string {
	of := func(choices string) string { return rapid.SampledFrom(strings.Split(choices, "|")).Draw(t, "") }
	job, node := of("a|a|s|s|t|u|p"), of("1|2|3")
	switch of("run|run|ctl|tell|step|step|node|other") {
	case "run":
		kind := "type=service " + of("|||update.surge=1|update.canary=1|together|distinct")
		switch job {
		case "a":
			kind = of("|together|parallel=1") + of("|| priority=90")
		case "u":
			kind += of(" priority=70| priority=70| priority=20")
		case "p":
			kind += " preemptible"
		}
		disks := of("disks=d0|disks=d0|disks=d1|disks=d0+d1|disks=link-d0|disks=d$DC_INDEX|disks=d1+d2|")
		if strings.Contains(kind, "surge") {
			disks = strings.ReplaceAll(disks, "$DC_INDEX", "2")
		}
		ports := map[bool]string{true: "ports=p=80"}[job != "p"]
		return strings.Join([]string{
			"run", job, kind, disks, of("count=1|count=2|count=3"), of("|cpu=0.5 memory=256M|cpu=2"),
			of("||" + ports + "|constraint=node!=n1|prefer=node==n2"),
		}, " ")
	case "ctl":
		return "ctl " + job + of(" start| stop| restart| scale 1| scale 4| rollback| promote| pause| thaw|/0 move")
	case "tell":
		return of("succeed|fail|why") + " " + job + of("| 0| 1")
	case "node":
		up := "node " + node + diskLabels + map[string]string{"3": " role=worker"}[node]
		return of("lose " + node + "|drain " + node + "|" + up + "|" + up)
	case "other":
		return of("after 2s|after 11s|after 11m|failover|user 1|user 0|trust|quota cpu=3|quota")
	}
	return of("open|obey|rest|rest")
}

func TestPropertiesOfDisks(t *testing.T) {
	fixSeed()
	rapid.Check(t, func(t *rapid.T) {
		s := &stage{World: cell.NewWorld()}
		s.play("node 1,2" + diskLabels + "; node 3 role=worker" + diskLabels)
		commands := rapid.SliceOfN(rapid.Custom(anyDiskCommand), maxCommands/4, maxCommands/2).Draw(t, "commands")
		defer func() { t.Log(s.out.String()) }()
		for _, command := range commands {
			s.say("$ " + command)
			if command == "rest" {
				s.rest(t)
			} else {
				s.do(command)
			}
			s.settle(t)
			s.checkNodes(t)
			s.checkJobs(t)
			s.checkHolders(t)
		}
		s.checkDrainEnds(t)
	})
}

// rest lets nodes do their part until the scheduler moves no more tasks. Then only trust keeps a task from its disks.
func (s *stage) rest(t *rapid.T) {
	for range 30 {
		s.settle(t)
		s.openDisks()
		started := s.Report(work.Outcome_RUNNING, true, func(a scheduler.Allocation) bool {
			return !s.lacksDisks(a) && a.Task().ReadyMs == 0
		})
		before := s.Cell.Revision
		s.settle(t)
		if started+s.Obey() > 0 || s.Cell.Revision != before {
			continue
		}
		for _, a := range s.allocations() {
			if len(s.untrusted) == 0 && s.lacksDisks(a) && !a.Version.Job.Paused {
				t.Fatalf("%s waits on the wrong node: %v", a.Version.Job.Name, a.Task())
			}
		}
		return
	}
	t.Fatal("tasks are moved without end")
}

func (s *stage) checkHolders(t *rapid.T) {
	nodes, successor := map[uint64]uint64{}, s.Successor().Cell
	for _, a := range s.allocations() {
		task := a.Task()
		dirs := slices.Sorted(slices.Values(s.Cell.HeldDisks(task.Fence)))
		if recorded := successor.HeldDisks(task.Fence); !slices.Equal(dirs, recorded) {
			t.Fatalf("%v holds %v, but %v for the next leader", task, dirs, recorded)
		}
		for _, dir := range dirs {
			if nodes[dir] != 0 && nodes[dir] != task.Node {
				t.Fatalf("a disk is on the nodes %d and %d", nodes[dir], task.Node)
			}
			nodes[dir] = task.Node
		}
	}
}

// checkDrainEnds drains all nodes into a large one. Unless their specs keep tasks apart, all of them must run there.
func (s *stage) checkDrainEnds(t *rapid.T) {
	for _, id := range s.everything().Jobs {
		j := s.Cell.Job(id)
		s.do("ctl " + j.Name + " thaw")
		for _, v := range j.Versions {
			if v.Distinct || len(v.Ports) > 0 || v.Parallel > 0 {
				s.do("ctl " + j.Name + " stop")
			}
		}
	}
	s.play("node 4 cpu=100 memory=100G" + diskLabels + "; drain 1; drain 2; drain 3; user 0; quota; user 1; quota")
	for range 8 {
		s.do("after 61s")
		s.do("trust")
		s.rest(t)
	}
	for _, id := range s.everything().Jobs {
		j := s.Cell.Job(id)
		behind := func(task *work.Task) bool { return task.Active() && (task.Node != 4 || task.ReadyMs == 0) }
		if j.Pending() > 0 || slices.ContainsFunc(j.Tasks, behind) {
			t.Fatalf("%s has not moved: %q", j.Name, scheduler.Why(s.Cell, j, s.Clock()))
		}
	}
}
