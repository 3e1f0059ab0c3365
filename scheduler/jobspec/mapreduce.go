package jobspec

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/pathname"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/units"
	"missingos/srv/dc/work"
)

const mapReduceType = "mapreduce"

// Limits of a map/reduce spec.
const (
	MinSplitBytes        = dc.KiB
	MaxSplitBytes        = 1 << 40
	MinMapReduceMemoryMB = 64
)

const defaultSplitBytes = 64 * dc.MiB

// mapReduceDefaults replace the defaults of other jobs. The canonical form always shows these keys.
var mapReduceDefaults = map[string]string{"cpu": "0.5", "memory": "256M", "retries": "2"}

// MapReduce is the part of a spec that only the type mapreduce has. A command of one word is a line for the shell.
type MapReduce struct {
	Enabled              bool
	Map, Combine, Reduce []string
	Reducers             int // 0 without Reduce
	SplitBytes           int64
	InputList            string
	Output               string
	EndLines             bool
	KeepPacked           bool
}

// Scratch is the directory for the intermediate files of a job. It lies beside the output, where the owner may write.
func (m *MapReduce) Scratch(job uint64) string {
	return pathname.Join(pathname.Dir(pathname.Clean(m.Output)), fmt.Sprintf(".mapreduce-%d", job))
}

func (m *MapReduce) keys() []key {
	return []key{
		{"input-list", text(&m.InputList, checkDataPath), "mapreduce: a file that names further inputs, one a line"},
		{
			"split", scalar(amountForm, &m.SplitBytes, parseSplit, units.FormatSize),
			"mapreduce: the input of one mapper",
		},
		{"end-lines", boolean(&m.EndLines), "mapreduce: add a newline to each input file that does not end with one"},
		{"keep-packed", boolean(&m.KeepPacked), "mapreduce: leave it to the mapper to unpack bzip2 and xz"},
		{"map", command(&m.Map), "mapreduce: the command that reads a split"},
		{"combine", command(&m.Combine), "mapreduce: a command that reads the sorted output of each mapper"},
		{"reduce", command(&m.Reduce), "mapreduce: the command that reads a range of the sorted lines"},
		{"reducers", number(&m.Reducers, 0, work.MaxReducers), "mapreduce: the number of reducers; 1 if left out"},
		{"output", text(&m.Output, checkDataPath), "mapreduce: the directory to create for the result"},
	}
}

// isStageCommand tells whether a key is a command for which the task chooses the shell.
func isStageCommand(key string) bool { return key == "map" || key == "combine" || key == "reduce" }

func parseSplit(v string) (int64, error) {
	if n, err := units.ParseFractionalSize(v); err == nil && n >= MinSplitBytes && n <= MaxSplitBytes {
		return int64(n), nil
	}
	return 0, fmt.Errorf("%.60q is not a size from 1K to 1T: 64M, 500K", v)
}

func (p *parser) checkMapReduce() error {
	s, m := p.spec, &p.spec.MapReduce
	if !m.Enabled {
		for _, k := range m.keys() {
			if where, said := p.seen[k.name]; said {
				hint := map[string]string{"output": "; stdout names a file for the output of other jobs"}[k.name]
				return refuse(where, "%s needs type: mapreduce%s", k.name, hint)
			}
		}
		return nil
	}
	p.setMapReduceDefaults()
	for _, name := range []string{"command", "args", "array", "stdin", "stdout", "stderr", "together", "max-failures"} {
		if where, said := p.seen[name]; said {
			return refuse(where, "a job of type mapreduce cannot have %s", name)
		}
	}
	for _, rule := range []struct {
		broken   bool
		key, why string
	}{
		{s.Script != "", "script", "cannot be a script; write YAML, with the script's path in map"},
		{s.Count != 1, "count", "cannot have count; split sets the number of mappers"},
		{blank(m.Map), "map", "needs a command in map"},
		{len(s.Input) == 0 && m.InputList == "", "input", "needs input"},
		{m.Output == "", "output", "needs an output directory"},
		{blank(m.Reduce) && m.Reducers > 0, "reducers", "needs a command in reduce for its reducers; cat only sorts"},
		{m.Combine != nil && (blank(m.Combine) || m.Reduce == nil), "combine", "needs commands in combine and reduce"},
		{m.Reduce != nil && m.Reducers == 0, "reducers", "needs at least one reducer to run reduce"},
		{s.Need[work.Memory] < MinMapReduceMemoryMB, "memory", "needs at least 64M of memory"},
		{!s.mayWrite(path.Dir(m.Scratch(0))), "mounts", "needs an rw mount of the directory above its output"},
	} {
		if rule.broken {
			return refuse(cmp.Or(p.seen[rule.key], p.seen["type"]), "a job of type mapreduce %s", rule.why)
		}
	}
	return nil
}

func (p *parser) setMapReduceDefaults() {
	for _, k := range p.keys {
		if _, said := p.seen[k.name]; !said && mapReduceDefaults[k.name] != "" {
			_ = k.set(mapReduceDefaults[k.name])
		}
	}
	if _, said := p.seen["reducers"]; !said && p.spec.MapReduce.Reduce != nil {
		p.spec.MapReduce.Reducers = 1
	}
}

func blank(command []string) bool { return len(command) == 0 || strings.TrimSpace(command[0]) == "" }

// mayWrite tells whether the mounts let a task change a directory of /dc.
func (s *Spec) mayWrite(dir string) bool {
	return len(s.Mounts) == 0 || slices.ContainsFunc(work.Grants(s.Mounts), func(g dc.Grant) bool {
		return g.Write && policy.Within(strings.TrimPrefix(dir, "/dc/"), g.Path)
	})
}
