package doctor

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/doctor/doctorpb"
)

func healthy(count int) (nodes []*doctorpb.Facts) {
	for i := range count {
		nodes = append(nodes, &doctorpb.Facts{
			Node: fmt.Sprint("n", i+1), Kernel: "6.1.0-18-amd64", RunsTasks: true, Sandboxes: true,
			ClockSynchronized: true, Peers: uint32(count - 1),
			Disk: &doctorpb.Disk{Dir: "/d", FreeBytes: 50 * dc.GiB, TotalBytes: 100 * dc.GiB, ReserveBytes: 5 * dc.GiB},
		})
	}
	return nodes
}

// faults has a line for each finding that is not OK, and fails if one lacks advice.
func faults(t *testing.T, findings ...Finding) string {
	t.Helper()
	var lines []string
	for _, f := range findings {
		if f.Level != OK {
			lines = append(lines, fmt.Sprintf("%s %s %v %s", f.Level, f.Check, f.Nodes, f.Text))
		}
		if (f.Advice == "") != (f.Level == OK) {
			t.Errorf("%+v: advice belongs to every fault and to nothing else", f)
		}
	}
	return strings.Join(lines, "\n")
}

func TestEachFaultOfAMachineIsNamedWithItsNodes(t *testing.T) {
	type facts = *doctorpb.Facts
	for want, spoil := range map[string]func(facts){
		"": func(facts) {},
		"warning kernel [n2 n3] Linux 5.4.0 is too old for sandboxes": func(f facts) {
			f.Kernel, f.Sandboxes = "5.4.0", false
		},
		"warning kernel [n2 n3] tasks run without a sandbox": func(f facts) { f.Sandboxes = false },
		"warning containment [n2 n3] no loop devices": func(f facts) {
			f.Contains, f.ContainmentGaps = true, []string{"no loop devices; load them"}
		},
		"warning volumes [n2 n3] volumes cannot be disks, because mke2fs is missing": func(f facts) {
			f.NoDisks = "mke2fs is missing; install it"
		},
		"warning images [n2 n3] images cannot run, because there is no runtime": func(f facts) {
			f.NoImages = "there is no runtime; install one"
		},
		"warning builds [n2 n3] images cannot be built, because this node has no runc": func(f facts) {
			f.NoBuilds = "this node has no runc; install that package"
		},
		"warning fuse [n2 n3] a timeout": func(f facts) { f.FuseTimeout = "a timeout; unset it" },
		"warning updatedb [n2 n3] updatedb lists all of the cluster's files every day": func(f facts) {
			f.Indexed = true
		},
		"problem fuse [n2 n3] no device": func(f facts) {
			f.FuseProblem = "no device; make one"
		},
		"warning cgroups [n2 n3] these limits of tasks are not enforced: pids": func(f facts) {
			f.MissingControllers = []string{"pids"}
		},
		"problem clocks [n2 n3] the clock is 7s behind the cluster's time": func(f facts) {
			f.ClockAheadMs = -7000
		},
		"warning clocks [n2 n3] the clock is 1.5s ahead of the cluster's time": func(f facts) { f.ClockAheadMs = 1500 },
		"warning clocks [n2 n3] nothing keeps the clock synchronized": func(f facts) {
			f.ClockSynchronized = false
		},
		"warning disk latency [n2 n3] a sync takes 80 ms": func(f facts) {
			f.Disk.MedianSyncUs = 80_000
		},
		"problem disk latency [n2 n3] a sync took 2s or longer": func(f facts) {
			f.Disk.LongestSyncUs = 3e6
		},
		"problem disk latency [n2 n3] cannot write to /d: EIO": func(f facts) { f.Disk.Error = "EIO" },
		"warning disk latency [n2 n3] the data directory is in memory, and is lost at a reboot": func(f facts) {
			f.Disk.InMemory = true
		},
		"warning disk space [n2 n3] the disk will be full after 2.0 GiB more": func(f facts) {
			f.Disk.FreeBytes = 7 * dc.GiB
		},
		"problem disk space [n2 n3] the disk is full: 1.0 GiB are free, and the reserve is 5.0 GiB": func(f facts) {
			f.Disk.FreeBytes = dc.GiB
		},
		"problem network [n2 n3] cannot reach n1 at a:1 (refused)": func(f facts) {
			f.Unreachable = []*doctorpb.Unreachable{{Node: "n1", Address: "a:1", Reason: "refused"}}
		},
		"warning nodes [n2 n3] not examined, because the daemon is too old": func(f facts) {
			f.NoAnswer, f.TooOld, f.Disk = "unknown service", true, nil
		},
	} {
		nodes := healthy(3)
		spoil(nodes[1])
		spoil(nodes[2])
		if got := faults(t, append(JudgeNetwork(nodes), JudgeMachines(nodes)...)...); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}

func TestASilentNodeIsOneProblem(t *testing.T) {
	nodes := healthy(3)
	nodes[0].Unreachable = []*doctorpb.Unreachable{{Node: "n3"}}
	nodes[2] = &doctorpb.Facts{Node: "n3", NoAnswer: "no answer"}
	if got := faults(t,
		append(JudgeNetwork(nodes), JudgeMachines(nodes)...)...); got != "problem nodes [n3] no answer" {
		t.Errorf("got %s", got)
	}
}

func TestOnlyFullMembersCountTowardsThreeNodes(t *testing.T) {
	st := &dcpb.AdminStatusReply{Nodes: []*dcpb.AdminNode{{}, {State: "down"}, {Worker: true}, {State: "removed"}}}
	if got := faults(t, JudgeSize(st)...); !strings.Contains(got, "fewer than three") {
		t.Errorf("with two full members: %q", got)
	}
	st.Nodes = append(st.Nodes, &dcpb.AdminNode{})
	if got := faults(t, JudgeSize(st)...); got != "" {
		t.Errorf("with three: %q", got)
	}
}

func TestFaultsOfTheCluster(t *testing.T) {
	now := time.Date(2026, 3, 9, 0, 0, 0, 0, time.UTC)
	group := func(leader uint64, health string) Finding {
		return JudgeGroups(&dcpb.AdminStatusReply{Groups: []*dcpb.AdminGroup{
			{Name: "kv/0", Leader: leader, Replicas: []*dcpb.AdminReplica{{Health: health}}},
		}})
	}
	versions := func(state, nextStep string) Finding {
		return JudgeVersions(&dcpb.AdminStatusReply{Nodes: []*dcpb.AdminNode{
			{Version: "0.12.1"}, {Version: "0.12.0", State: state},
		}}, nextStep)
	}
	if got := faults(t, group(1, "ok"), versions("removed", ""),
		JudgeBackup(now.Add(-time.Hour), "/b", now)); got != "" {
		t.Errorf("in a healthy cluster: %s", got)
	}
	for want, f := range map[string]Finding{
		"problem quorum [] no leader in kv/0":                                        group(0, "ok"),
		"warning quorum [] a replica is down or behind in kv/0":                      group(1, "down"),
		"warning versions [] the nodes run 0.12.0, 0.12.1":                           versions("up", ""),
		"warning versions [] the nodes run 0.12.1, and the upgrade is not finalized": versions("removed", "Finalize."),
		"warning backup [] no backup has been made":                                  JudgeBackup(time.Time{}, "", now),
		"warning backup [] the last is of 2026-03-01T00:00:00Z, in /b, and 8 days old": JudgeBackup(
			now.AddDate(0, 0, -8), "/b", now),
	} {
		if got := faults(t, f); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}

func TestMeasuringLeavesNoFileAndReportsADirectoryThatIsGone(t *testing.T) {
	dir := t.TempDir()
	facts := Machine(dir)
	left, err := os.ReadDir(dir)
	if err != nil || len(left) > 0 || facts.Kernel == "" || facts.Disk.Error != "" {
		t.Errorf("measured %v, and left %v (%v)", facts, left, err)
	}
	if got := Machine(filepath.Join(dir, "gone")).Disk.Error; got != "no such file or directory" {
		t.Errorf("a missing directory gives %q", got)
	}
}

func FuzzUpdatedbConf(f *testing.F) {
	f.Add("PRUNEFS=\"NFS fuse.sshfs\"\n# PRUNEFS=\"fuse.dc\"\nPRUNEPATHS=\"/dcx\"")
	f.Fuzz(func(t *testing.T, conf string) {
		if prunesMount("# " + strings.ReplaceAll(conf, "\n", " ")) {
			t.Error("a comment counts")
		}
		if !prunesMount("PRUNEFS = \"nfs FUSE.dc\"\n"+conf) || !prunesMount("PRUNEPATHS=\"/tmp /dc\"\n"+conf) {
			t.Error("the mount is not pruned")
		}
	})
}

func TestAFirewallOnTwentyThousandNodesIsOneFindingForEach(t *testing.T) {
	const tried = 16
	nodes := healthy(20_000)
	for i, f := range nodes {
		for f.PortsTried < tried {
			f.PortsTried++
			peer := nodes[(i+int(f.PortsTried))%len(nodes)]
			f.PortsBlocked = append(f.PortsBlocked, &doctorpb.Unreachable{Node: peer.Node, Reason: "no answer"})
		}
	}
	if got := judgePorts(nodes); len(got) != len(nodes) || len(got[0].Nodes) != tried {
		t.Errorf("got %d findings, of which the first is %+v", len(got), got[0])
	}
}
