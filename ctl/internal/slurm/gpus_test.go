package slurm

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"missingos/srv/dc/work"
)

func TestJobsGetGPUs(t *testing.T) {
	for _, c := range []struct {
		options string
		gpus    []int64 // of each node; one with fewer than 0 is down and has none
		quota   string
		want    string
	}{
		{"--exclusive", []int64{4, 4}, "", "[1] 8 cores 4 GPUs"},
		{"--exclusive --gres=gpu:1", []int64{0, 4, 8}, "", "[1] 8 cores 4 GPUs, warned"},
		{"--exclusive", []int64{0, 4}, "", "[1] 8 cores 0 GPUs, warned"},
		{"--exclusive", []int64{-1, 4}, "", "[1] 8 cores 4 GPUs"},
		{"--exclusive -N2", []int64{-1, 4}, "", "[1 1] 8 cores 0 GPUs, warned"},
		{"--exclusive -N2", []int64{4, 4}, "quota 7 cpu=99 gpu=6", "[1 1] 8 cores 3 GPUs, warned"},
		{"--exclusive -N2", []int64{4, 4}, "quota 77 gpu=1\nquota 7 cpu=99", "[1 1] 8 cores 4 GPUs"},
		{"-G8", []int64{4, 4}, "", "[1 1] 1 cores 4 GPUs"},
		{"-G3 --gpus-per-task=1", []int64{4}, "", "[3] 3 cores 3 GPUs"},
		{"--gpus-per-task=2 -G6", []int64{4, 4}, "", "[2 1] 2 cores 4 GPUs"},
		{"-G2 --ntasks-per-gpu=2", []int64{4}, "", "[4] 4 cores 2 GPUs"},
		{"-N2 --gres=gpu:2 --ntasks-per-gpu=2", []int64{4, 4}, "", "[4 4] 4 cores 2 GPUs"},
		{"-n4 --ntasks-per-gpu=2", []int64{4}, "", "[4] 4 cores 2 GPUs"},
		{"-G2 --cpus-per-gpu=3", []int64{4}, "", "[1] 6 cores 2 GPUs"},
		{"--cpus=3", []int64{4}, "", "[1] 3 cores 0 GPUs"},
		{
			"--gpus-per-task=1 --ntasks-per-gpu=2",
			[]int64{4},
			"",
			"--gpus-per-task is mutually exclusive with --ntasks-per-gpu",
		},
	} {
		e, mount := batchEnv("#!/bin/sh\n"), t.TempDir()
		e.Mount = func() (string, error) { return mount, nil }
		for name, text := range map[string]string{"jobs/.dc/ctl": "keep 1h\n" + c.quota, ".dc/whoami": "user a\nuid 7\n"} {
			path := filepath.Join(mount, name)
			if os.MkdirAll(filepath.Dir(path), 0o700) != nil || os.WriteFile(path, []byte(text), 0o600) != nil {
				t.Fatal("cannot write", path)
			}
		}
		var nodes []node
		for _, gpus := range c.gpus {
			n := node{state: work.NodeUp, capacity: work.Amount{work.CPU: 8000, work.Memory: 8192, work.GPU: max(0, gpus)}}
			if gpus < 0 {
				n.state = work.NodeDown
			}
			nodes = append(nodes, n)
		}
		b, err := e.readBatch(strings.Fields(c.options))
		if err != nil {
			t.Fatal(err)
		}
		a, err := e.allocate(&b.request, nodes)
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprintf("%v %d cores %d GPUs", a.layout.Layout(), a.need[work.CPU]/1000, a.need[work.GPU])
		}
		if strings.Contains(fmt.Sprint(e.Stderr), "--exclusive takes") {
			got += ", warned"
		}
		if got != c.want {
			t.Errorf("%s on %v: got %s, want %s", c.options, c.gpus, got, c.want)
		}
	}
}

// rankGPUs plans a step in a job of 4 tasks and 4 GPUs on each node, and returns what its ranks get.
func rankGPUs(t *testing.T, dir string, hosts []string, line string, environ ...string) (string, *reservation) {
	e := batchEnv("", environ...)
	job := &jobShare{hosts: hosts, cores: 4, gpus: 4, jobTasks: 4 * len(hosts)}
	o, argv, err := e.readStep(strings.Fields(line))
	if err != nil {
		t.Fatal(err)
	}
	s := &step{e: e, stepPlan: &stepPlan{stepOptions: o, jobShare: job, argv: argv}}
	e.inheritGPUs(s.stepPlan)
	l, err := job.plan(o)
	if err != nil {
		return err.Error(), nil
	}
	r := &reservation{}
	if r.file, err = os.OpenFile(filepath.Join(dir, "cores"), os.O_RDWR|os.O_CREATE, 0o600); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.file.Close() })
	if err := job.tryReserve(r, l, o.overlap); err != nil || r.nodes == nil {
		r.file.Close()
		return fmt.Sprint("busy ", err), nil
	}
	s.used, s.ranks, s.taken = r.nodes, l.ranks, r.gpus
	launches := s.launches(nil, "/dc")
	s.bindGPUs(launches)
	var all []string
	for i, l := range launches {
		if !l.DividesGPUs {
			return "all", r
		}
		text := hosts[r.nodes[i]]
		for _, rank := range l.Ranks {
			text += fmt.Sprint(rank.GPUs)
		}
		all = append(all, text)
	}
	return strings.Join(all, " "), r
}

func TestRanksAreBoundToGPUs(t *testing.T) {
	for _, c := range [][3]string{
		{"", "", "all"},
		{"--gres=none", "", "a[][][][]"},
		{"-n2 --gres=gpu:2", "", "a[0 1][0 1]"},
		{"-n2 --gpus-per-task=2", "", "a[0 1][2 3]"},
		{"--ntasks-per-gpu=2", "", "a[0][0][1][1]"},
		{"-n3 --gres=gpu:2 --gpu-bind=single:1", "", "a[0][1][0]"},
		{"--gpu-bind=verbose,single:2", "", "a[0][0][1][1]"},
		{"--gpu-bind=map_gpu:3,1*2", "", "a[3][1][1][3]"},
		{"--gpu-bind=mask_gpu:0x3,C", "", "a[0 1][2 3][0 1][2 3]"},
		{"-n1 --gpu-bind=map_gpu:7", "", "a[0]"},
		{"-n1 --gpu-bind=closest", "", "a[0 1 2 3]"},
		{"--gpus-per-task=1 --gpu-bind=closest", "", "a[0][1][2][3]"},
		{"--gpu-bind=verbose", "SLURM_NTASKS_PER_GPU=2", "a[0][0][1][1]"},
		{"", "SLURM_GPUS_PER_TASK=a100:1", "a[0][1][2][3]"},
		{"", "SLURM_GPUS_PER_TASK=2", "a[0 1][2 3][0 1][2 3]"},
		{"", "SLURM_NTASKS_PER_GPU=2", "a[0][0][1][1]"},
		{"-n2", "SLURM_GPU_BIND=single:1", "a[0][1]"},
		{"-n2 --gpu-bind=none", "SLURM_GPUS_PER_TASK=1", "a[0 1][0 1]"},
		{"-n1 -G3", "SLURM_GPUS_PER_TASK=1", "a[0 1 2]"},
		{"-n1 /usr/bin/orted", "SLURM_GPUS_PER_TASK=1", "all"},
		{"--gres=gpu:5", "", "a[0 1 2 3][0 1 2 3][0 1 2 3][0 1 2 3]"},
	} {
		if got, _ := rankGPUs(t, t.TempDir(), []string{"a"}, c[0], c[1]); got != c[2] {
			t.Errorf("%s srun %s: got %s, want %s", c[1], c[0], got, c[2])
		}
	}
}

func TestATotalOfGPUsFollowsUnevenTasks(t *testing.T) {
	for line, want := range map[string]string{
		"--gpus-per-task=2 -G6":  "a[0 1][2 3] b[0 1]",
		"--ntasks-per-gpu=2 -G3": "a[0][0][1] b[0][0][1]",
	} {
		if got, _ := rankGPUs(t, t.TempDir(), []string{"a", "b"}, line); got != want {
			t.Errorf("srun %s: got %s, want %s", line, got, want)
		}
	}
}

func TestOptionsForGPUsLeaveATerminalOneTask(t *testing.T) {
	o, _, err := batchEnv("").readStep(strings.Fields("--pty -G2 --gpus-per-task=1 sh"))
	if err != nil || o.tasks > 1 {
		t.Errorf("got %d tasks and %v", o.tasks, err)
	}
}

func TestStepsShareTheGPUs(t *testing.T) {
	dir := t.TempDir()
	start := func(line, want string) *reservation {
		t.Helper()
		got, r := rankGPUs(t, dir, []string{"a", "b"}, line)
		if got != want {
			t.Fatalf("srun %s: got %s, want %s", line, got, want)
		}
		return r
	}
	first := start("-n1 -G3", "a[0 1 2]")
	start("-n1 -G2", "b[0 1]")
	start("-n1 -G3", "busy <nil>")
	start("-n1 -G3 --overlap", "a[0 1 2]")
	start("-n1", "all")
	start("-n2 --gpus-per-task=1", "a[3] b[2]")
	first.file.Close()
	start("-n1 -G3", "a[0 1 2]")
}

// In 0.14 a script could run a monitor beside its main step.
func TestAStepThatInheritsAllGPUsWaitsForNone(t *testing.T) {
	dir := t.TempDir()
	for _, c := range [][2]string{{"-n1 monitor", "a[0 1]"}, {"-n2", "a[0 1][2 3]"}, {"-n1", "a[2 3]"}} {
		if got, _ := rankGPUs(t, dir, []string{"a"}, c[0], "SLURM_GPUS_PER_TASK=2"); got != c[1] {
			t.Fatalf("srun %s: got %s, want %s", c[0], got, c[1])
		}
	}
}

// In 0.14 a server and its client could both ask for all GPUs of their node.
func TestStepsThatMayShareGPUsAvoidEachOtherAndNeverWait(t *testing.T) {
	for _, steps := range [][][2]string{
		{{"-n1 -G4", "a[0 1 2 3]"}, {"-n1 -G4", "b[0 1 2 3]"}, {"-n1 -G4", "a[0 1 2 3]"}, {"-n1 -G1", "a[0]"}},
		{{"-n1 -G2 --overlap", "a[0 1]"}, {"-n1 -G2 --overlap", "a[2 3]"}, {"-n1 -G3 --overlap -w a", "a[0 1 2]"}},
	} {
		dir := t.TempDir()
		for _, c := range steps {
			if got, _ := rankGPUs(t, dir, []string{"a", "b"}, c[0]); got != c[1] {
				t.Fatalf("srun %s: got %s, want %s", c[0], got, c[1])
			}
		}
	}
}

func FuzzBinding(f *testing.F) {
	for _, seed := range []string{"verbose,per_task:3", "single:2", "map_gpu:0x1*3,99", "mask_gpu:f,0*16777215"} {
		f.Add(seed, uint8(5))
	}
	f.Fuzz(func(t *testing.T, text string, rank uint8) {
		b, gpus := parseBinding(text), []int{2, 5, 6}
		if b == nil {
			return
		}
		own := slices.Sorted(slices.Values(b.choose(gpus, int(rank))))
		for i, gpu := range own {
			if !slices.Contains(gpus, gpu) || i > 0 && own[i-1] == gpu {
				t.Errorf("rank %d gets %v of %v", rank, own, gpus)
			}
		}
	})
}

func TestATypeHoldsBesideAnotherOptionForGPUs(t *testing.T) {
	for options, want := range map[string]bool{
		"--gres=gpu:a100:2 --gpus-per-task=1": true,
		"--gres=gpu:h100:2 --gpus-per-task=1": false,
		"--gres=gpu:a100:2 --gres=gpu:1":      false,
	} {
		s, err := specOf(t, batchEnv("#!/bin/sh\n"), strings.Fields(options)...)
		if err != nil {
			t.Fatalf("%s: %v", options, err)
		}
		if got := strings.Contains(fmt.Sprint(s.Constraints), "100"); got != want {
			t.Errorf("%s: got the constraints %v", options, s.Constraints)
		}
	}
}
