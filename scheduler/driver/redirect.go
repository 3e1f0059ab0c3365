package driver

import (
	"cmp"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"

	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
)

func (p *Process) instance() jobspec.Instance {
	t := p.record.Task
	user := cmp.Or(p.Account["USER"], fmt.Sprint(t.Owner.Uid))
	return jobspec.Instance{Attempt: t.Attempt, Job: t.Job, Node: t.Env["DC_NODE"], User: user, IDs: t.IDs}
}

// inTree gives a path of the spec as the task sees it, with the tree at root.
func inTree(root, name string) string {
	if rest, ok := strings.CutPrefix(name, shim.TreePath+"/"); ok {
		return strings.TrimSuffix(root, "/") + "/" + rest // not cleaned: it may lead through symbolic links
	}
	return name
}

// redirect puts a shell before the command if the spec names a working directory or files for its streams. The shell
// opens them with the task's permissions, which the shim does not have, and then becomes the command, with the further
// variables in kept.
func (p *Process) redirect(root string, kept ...string) {
	s := p.record.Task.Spec
	onHost := s.FromSbatch() && s.ImageWorkdir() != ""    // and so perhaps not on this one
	changesDir := onHost || s.Workdir != s.ImageWorkdir() // the runtime enters a directory of the image
	steps := inheritedSettings(s, p.locksMemory())
	if len(steps) == 0 && !changesDir && s.Stdin == "" && s.Stdout == "" && s.Stderr == "" || len(p.Command) == 0 {
		return
	}
	file := func(pattern string) string { return shellQuote(inTree(root, s.Path(pattern, p.instance()))) }
	if changesDir {
		if s.Script != "" && !path.IsAbs(p.Command[0]) { // the script is out of the owner's reach after cd
			steps, p.Command = append(steps, "exec 9<"+shellQuote(p.Command[0])), []string{"/dev/fd/9"}
		}
		if s.FromSbatch() && slices.Contains(p.Env, jobspec.TaskDirVariable+"=.") { // and so are Slurm's commands
			steps = append(steps, "exec 8<.", jobspec.TaskDirVariable+"=/proc/$$/fd/8", "PATH=/proc/$$/fd/8${PATH#.}")
		}
		cd := "cd " + shellQuote(inTree(root, s.Workdir))
		if onHost {
			cd = "{ " + cd + " 2>/dev/null; dc_cd=$?; }"
		}
		steps = append(steps, cd)
	}
	if s.Stdin != "" {
		steps = append(steps, "command exec <"+file(s.Stdin))
	}
	for i, pattern := range []string{s.Stdout, s.Stderr} {
		if pattern == "" {
			continue
		}
		if s.FromSbatch() && strings.Contains(path.Dir(pattern), "%") { // submitit makes it after sbatch has returned
			steps = append(steps, fmt.Sprintf("{ [ -d %[1]s ] || mkdir -p %[1]s; }", file(path.Dir(pattern))))
		}
		if !s.Append && pattern != os.DevNull {
			steps = append(steps, "true >"+file(pattern))
		}
		// Appending keeps tasks and streams that share a file from overwriting each other.
		steps = append(steps, fmt.Sprintf("command exec %d>>%s", i+1, file(pattern)))
	}
	if onHost {
		message := shellQuote("sbatch: error: cannot change to " + s.Workdir + "; the job starts in")
		steps = append(steps, `{ [ $dc_cd = 0 ] || printf '%s %s\n' `+message+` "$PWD" >&2; }`)
	}
	if warning := p.nestingWarning(); warning != "" && s.FromSbatch() { // its user reads no task's status
		steps = append(steps, "{ echo "+shellQuote("sbatch: warning: "+warning)+" >&2 || true; }")
	}
	if s.FromSbatch() {
		steps = append(steps, "export SLURM_TASK_PID=$$")
	}
	if len(kept) > 0 {
		p.Command = slices.Concat([]string{"/usr/bin/env"}, kept, p.Command)
	}
	line := fmt.Sprintf(`%s || exit %d; exec "$@"`, strings.Join(steps, " && "), shim.CannotStart)
	p.Command = append([]string{"/bin/sh", "-c", line, "dc"}, p.Command...)
}

func shellQuote(word string) string { return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'" }
