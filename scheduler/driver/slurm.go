package driver

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/pathname"
	"missingos/srv/dc/work"
)

// lateWarning bounds the wait for a signal that is due before the job has begun. The script needs time to set its trap.
const lateWarning = 30 * time.Second

// provideSlurm fills in what the shim does for a task of sbatch (docs/design/slurm.md).
func (p *Process) provideSlurm() error {
	s := p.Task().Spec
	if !s.FromSbatch() {
		return nil
	}
	b, w := &s.Sbatch, s.Sbatch.Signal
	err := p.findSlurmPrograms()
	if err != nil && (b.Nodes > 1 || w.Number != 0 && !w.Shell) { // any other script can do without
		return err
	}
	if alias := path.Clean(b.Mount); p.Sandbox && b.Mount != "" && alias != shim.TreePath {
		p.Slurm.TreeAlias = alias
	}
	if p.ShmBytes == 0 && s.Need[work.Memory]*dc.MiB > defaultShmBytes() {
		p.ShmBytes = s.Need[work.Memory] * dc.MiB
	}
	p.Reusable = p.Reusable && b.Nodes == 1 && w.Number == 0
	switch {
	case p.holdsNode():
		p.Time = 0 // it ends with task 0, which alone tells why
	case w.Number != 0 && s.Time > 0:
		if p.Slurm.WarnAfter, p.Slurm.WarnSignal = s.Time-w.Before, w.Number; w.Before >= s.Time {
			p.Slurm.WarnAfter = min(s.Time/2, lateWarning)
		}
		if !w.Shell {
			p.Slurm.WarnCommand = []string{"srun", jobspec.SrunHelper, "signal", strconv.Itoa(w.Number)}
		}
	}
	return nil
}

// defaultShmBytes is the size that the kernel gives a tmpfs.
func defaultShmBytes() int64 {
	var info unix.Sysinfo_t
	_ = unix.Sysinfo(&info) // it does not fail
	return int64(info.Totalram) * int64(info.Unit) / 2
}

// findSlurmPrograms takes dc-slurm only from the directory of dcctl, so that both are of one installation.
func (p *Process) findSlurmPrograms() (err error) {
	if p.Slurm.Dcctl, err = p.driver.findProgram("dcctl"); err == nil {
		p.Slurm.DcSlurm, _ = exec.LookPath(path.Dir(p.Slurm.Dcctl) + "/dc-slurm") // dcctl stands in for it
	}
	return err
}

// holdsNode tells whether the task is one of a job of several nodes that does not run the script.
func (p *Process) holdsNode() bool {
	return p.Task().Spec.Sbatch.Nodes > 1 && p.Task().Attempt.Task > 0
}

// addSlurmEnv overrides what the submitter's environment says about its own machine or step. dir is the task's
// directory and root the tree, both as the task sees them.
func (p *Process) addSlurmEnv(env map[string]string, dir, root string) {
	t := p.Task()
	maps.DeleteFunc(env, func(name, _ string) bool {
		return name == "DC_DIR" || strings.HasPrefix(name, "SLURM_STEP") || name == "SLURM_LAUNCH_NODE_IPADDR" ||
			slices.Contains([]string{"PMI_FD", "PMI_RANK", "PMI_SIZE", jobspec.NodesVariable, jobspec.GPUsVariable}, name)
	})
	if len(t.GPUs) > 0 {
		var numbers []string
		for _, n := range t.GPUs {
			numbers = append(numbers, fmt.Sprint(n))
		}
		env["SLURM_JOB_GPUS"], env[jobspec.GPUsVariable] = strings.Join(numbers, ","), env["CUDA_VISIBLE_DEVICES"]
		maps.Copy(env, jobspec.GPUVariables(strings.Split(env[jobspec.GPUsVariable], ","), os.Stat))
	}
	mount, b := cmp.Or(p.Slurm.TreeAlias, root), &t.Spec.Sbatch
	env["DC_ROOT"], env["DC_MOUNT"], env[jobspec.TaskDirVariable] = root, mount, dir
	env[jobspec.ShapeVariable] = fmt.Sprintf(jobspec.ShapeFormat, b.Nodes, b.Tasks, b.TasksPerNode, t.Spec.Cores())
	if b.Nodes == 1 {
		env[jobspec.NodesVariable] = t.Env["DC_NODE"]
	}
	if t.Spec.Append {
		env["SLURM_OPEN_MODE"] = "a"
	}
	bin := dir + "/" + shim.SlurmDir
	if p.Sandbox {
		bin = shim.SlurmPath
		if p.RuntimeDir != "" {
			env["XDG_RUNTIME_DIR"] = p.RuntimeDir
		}
		if _, shared := pathname.Below(mount, env["TMPDIR"]); !shared { // the host's files are read-only
			env["TMPDIR"] = "/tmp"
		}
	}
	env["PATH"] = bin + ":" + env["PATH"]
}

// describeSlurm completes the command of a task of sbatch. With one node, nothing of ours runs beside the script.
func (p *Process) describeSlurm(root string) {
	if p.holdsNode() {
		p.Command = []string{"srun", jobspec.SrunHelper, "hold"}
		return
	}
	var functions []string // that bash has exported; /bin/sh would drop them
	for _, entry := range p.Env {
		if strings.HasPrefix(entry, "BASH_FUNC_") {
			functions = append(functions, entry)
		}
	}
	p.redirect(cmp.Or(p.Slurm.TreeAlias, root), functions...)
	if p.Task().Spec.Sbatch.Nodes > 1 {
		p.Command = append([]string{"srun", jobspec.SrunHelper, "batch"}, p.Command...)
	}
}

// inheritedSettings returns the shell commands that give a job of sbatch its submitter's umask and soft limits.
// With locksMemory it keeps its own limit of that, since the submitter's is far too low for RDMA.
func inheritedSettings(s *jobspec.Spec, locksMemory bool) (steps []string) {
	if !s.FromSbatch() {
		return nil
	}
	if mask, ok := jobspec.ParseUmask(s.Env[jobspec.UmaskVariable]); ok {
		steps = append(steps, fmt.Sprintf("umask %04o", mask))
	}
	for _, l := range jobspec.Rlimits() {
		limit, ok := l.Within(s.Env[l.Variable()]) // tasks have the daemon's hard limits
		if !ok || locksMemory && l.Resource == unix.RLIMIT_MEMLOCK {
			continue
		}
		value := "unlimited"
		if limit.Cur != unix.RLIM_INFINITY {
			value = strconv.FormatUint(limit.Cur/l.Unit, 10)
		}
		var attempts []string
		for _, option := range l.Options {
			attempts = append(attempts, fmt.Sprintf("ulimit -S -%c %s", option, value))
		}
		steps = append(steps, "{ "+strings.Join(attempts, " 2>/dev/null || ")+"; }")
	}
	return steps
}

// searchNodes returns a resolv.conf under which the bare names of nodes resolve. The search list is that of the last
// line that gives one, or else the host's domain (resolv.conf(5)).
func searchNodes(conf []byte, host string) (out []byte) {
	_, domain, _ := strings.Cut(host, ".")
	domains := strings.Fields(domain)
	for line := range strings.Lines(string(conf)) {
		if words := strings.Fields(line); len(words) > 1 && (words[0] == "search" || words[0] == "domain") {
			domains = words[1:]
		} else {
			out = append(out, line...)
		}
	}
	return fmt.Appendln(out, strings.Join(append([]string{"search", "node.dc"}, domains...), " "))
}
