package driver

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestTheLowestLimitAboveAGroupCounts(t *testing.T) {
	root := t.TempDir()
	for name, text := range map[string]string{
		"v2/memory.max": "4096", "v2/unit/memory.max": "8192", "v2/unit/dc/memory.max": "max",
		"v2/cpu.max": "max 100000", "v2/unit/cpu.max": "150000 100000",
		"memory/memory.limit_in_bytes": "9223372036854771712", "memory/unit/memory.limit_in_bytes": "1024",
		"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000",
		"cpu/unit/cpu.cfs_quota_us": "50000", "cpu/unit/cpu.cfs_period_us": "100000",
	} {
		name = filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for want, g := range map[Limits]group{
		{4096, 1500}: {V2: root + "/v2/unit/dc"},
		{1024, 500}:  {V1: map[string]string{"memory": root + "/memory/unit/dc", "cpu": root + "/cpu/unit/dc"}},
		{}:           {V1: map[string]string{"memory": root + "/memory", "cpu": root + "/cpu"}},
	} {
		if got := g.limits(); got != want {
			t.Errorf("%v: got %+v, want %+v", g, got, want)
		}
	}
}

func TestTheKernelKillsTasksBeforeTheDaemon(t *testing.T) {
	ways(t, "plain sandbox", func(r *rig) {
		r.prints(r.run("", "cat /proc/self/oom_score_adj"), "500\n")
		r.prints(r.run("preemptible", "cat /proc/self/oom_score_adj"), "1000\n")
		if got := r.exec(r.up("", idleScript), "cat /proc/self/oom_score_adj"); strings.TrimSpace(got) != "500" {
			r.Errorf("a command beside the task has the score %q", got)
		}
	})
}
