package driver

import (
	"maps"
	"os/exec"
	"strings"
	"testing"

	"missingos/tests/need"
)

func TestATaskSeesItsOwnCgroupsAndCannotChangeThem(t *testing.T) {
	const script = `exec 2>/dev/null; shopt -s globstar nullglob; cd /sys/fs/cgroup
		cat memory.max memory/memory.limit_in_bytes pids.max pids/pids.max
		cat cpu.weight cpu/cpu.shares | grep -cxE '200|2048'
		grep -v ':/$' /proc/self/cgroup
		grep -E ' - cgroup2? ' /proc/self/mountinfo | grep -vE '^[^ ]+ [^ ]+ [^ ]+ / /sys/fs/cgroup[^ ]* ro,'
		for f in memory.max memory/memory.limit_in_bytes {.,pids}/pids.max {.,*}/cgroup.procs new; do
			: >>$f && echo "opened $f"
		done
		echo **/1.*.1 **/shims`
	ways(t, "sandbox image", func(r *rig) {
		r.needsLimits()
		r.up("", idleScript)
		const limits, want = "memory=48M pids=99 cpu=2", "50331648\n99\n1\n\n"
		user := r.script(limits, script)
		user.Owner.Uid = 1234
		for _, task := range []*Task{r.script(limits, script), user, r.script(limits+" network=private", script)} {
			r.prints(r.begin(task, patience), want)
		}
		if got := r.exec(r.up(limits, idleScript), script); got != want {
			r.Errorf("an executed command printed %q, want %q", got, want)
		}
		r.prints(r.begin(r.contained(limits, script), patience), want)
	})
}

func TestRuntimesFindTheMemoryLimit(t *testing.T) {
	for program, c := range map[string]struct{ arguments, want string }{
		"java": {"-XX:+PrintFlagsFinal -version 2>&1 | grep -w MaxHeapSize", " 268435456 "},
		"node": {"-p 'process.constrainedMemory?.() ?? \"too old\"'", "1073741824"},
	} {
		t.Run(program, func(t *testing.T) {
			ways(t, "plain sandbox", func(r *rig) {
				if path, err := exec.LookPath(program); err != nil || !strings.HasPrefix(path, "/usr/") {
					need.Missing(r, program+" in /usr")
				}
				r.needsLimits()
				p := r.run("memory=1G", program+" "+c.arguments)
				if exit := r.wait(p); strings.Contains(output(p), "too old") {
					r.Skip("this version does not tell")
				} else if !strings.Contains(output(p), c.want) {
					r.Errorf("got %q, want %q; %+v", output(p), c.want, exit)
				}
			})
		})
	}
}

func TestTheViewOfCgroupsOnOtherMachines(t *testing.T) {
	own := map[string]string{"cpu": "/c", "cpuacct": "/c", "cpuset": "/s", "memory": "/m", "pids": "/p"}
	for name, c := range map[string]struct {
		group group
		want  map[string]string
	}{
		"none": {group{}, nil},
		"v2":   {group{V2: "/u/t"}, map[string]string{".": "/u/t"}},
		"hybrid": {
			group{V2: "/u/t", V1: map[string]string{"cpu": "/c/t", "memory": "/m/t", "pids": "/p/t"}},
			map[string]string{
				"cpu,cpuacct": "/c/t", "cpuset": "/s", "memory": "/m/t", "pids": "/p/t", "unified": "/u/t",
			},
		},
		"v1, where only memory can be limited": {
			group{V1: map[string]string{"memory": "/m/t"}}, map[string]string{"cpuset": "/s", "memory": "/m/t"},
		},
	} {
		if got := c.group.view(own); !maps.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
