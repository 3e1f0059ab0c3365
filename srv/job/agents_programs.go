package job

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// A node's words about a program are cut to these lengths. A task's row has them for each of its programs.
const (
	maxProgramNameBytes   = 63
	maxProgramReasonBytes = 160
)

// boundPrograms returns o, or a copy whose programs are fit to be stored. A replica of 0.15 would ignore them and
// differ, so they wait for the gate. It is shut only for a leader that has yet to hear of it, and the node tries again.
func (c *Config) boundPrograms(o *work.Outcome) (*work.Outcome, error) {
	if len(o.Programs) == 0 {
		return o, nil
	}
	if err := c.Formats.Check(dc.Format016); err != nil {
		return nil, dc.Wrap(err, "job.report", "")
	}
	o = proto.CloneOf(o) // a caller in this process still has it
	o.Programs = slices.DeleteFunc(o.Programs, func(p *work.Program) bool { return !isProgramName(p.GetName()) })
	o.Programs = o.Programs[:min(len(o.Programs), dc.MaxPrograms)]
	for _, p := range o.Programs {
		p.Reason = strings.ToValidUTF8(p.Reason[:min(len(p.Reason), maxProgramReasonBytes)], "")
		p.ProtoReflect().SetUnknown(nil)
	}
	return o, nil
}

// isProgramName tells whether a name is one word of a task's status.
func isProgramName(name string) bool {
	return name != "" && len(name) <= maxProgramNameBytes &&
		strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789._-") == ""
}
