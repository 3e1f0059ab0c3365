package driver

import (
	"encoding/json"
	"slices"

	"missingos/scheduler/driver/mapreduce"
	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
	"missingos/srv/dc/pathname"
	"missingos/srv/dc/work"
)

// describeMapReduce has the task run the shim's own program, with the job's settings in place of a script. dir is the
// task's directory and root the tree, both as the task sees them.
func (p *Process) describeMapReduce(dir, root string) {
	s, m := p.Task().Spec, &p.Task().Spec.MapReduce
	oomFile := ""
	if dir, file := p.Group.oomCounter(); dir != "" {
		oomFile = p.pathInTask(dir, file)
	}
	p.Script, _ = json.Marshal(mapreduce.Job{
		Root: root, Input: s.Input, InputList: m.InputList, Workdir: s.Workdir,
		Output: pathname.Clean(m.Output), Scratch: m.Scratch(p.Task().Attempt.Job),
		Map: m.Map, Combine: m.Combine, Reduce: m.Reduce, Reducers: m.Reducers,
		SplitBytes: m.SplitBytes, MemoryBytes: s.Need[work.Memory] * dc.MiB, OOMFile: oomFile,
		EndLines: m.EndLines, KeepPacked: m.KeepPacked, Format013: p.Task().Format013,
	})
	program := "/proc/self/exe"
	if p.OwnProgram = p.Sandbox; p.OwnProgram {
		program = shim.ProgramPath
	}
	p.Command = slices.Concat([]string{program}, p.driver.cfg.Shim[1:],
		[]string{dir + "/" + shim.ScriptFile, mapreduce.Argument})
}
