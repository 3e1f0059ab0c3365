package job

import (
	"fmt"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
	"missingos/storage/machine/job/legacy"
)

// Version is the version of the commands that are proposed. Those of version 1 are still applied.
const Version = 2

// Machine is the state machine. It has no state of its own.
type Machine struct{}

var _ storage.Machine = Machine{}

// New makes one.
func New() storage.Machine { return Machine{} }

// Apply executes one encoded command.JobsCommand; the result is an encoded command.JobsResult.
func (Machine) Apply(tx storage.Tx, body []byte) ([]byte, error) {
	c := decode[command.JobsCommand](body)
	switch c.Version {
	case legacy.Version:
		return legacy.Apply(tx, body)
	case Version:
	default:
		panic(fmt.Sprintf("job: command version %d, this program knows %d", c.Version, Version))
	}
	s := newStep(tx)
	s.keepsVersions = c.KeepVersions
	if c.Term != 0 && c.Term != s.state.Term {
		return nil, dc.Errorf(dc.Stale, "job", "", "decided in term %d, which is over", c.Term)
	}
	if err := s.run(c); err != nil {
		return nil, err
	}
	s.write()
	return codec.Encode(&s.result), nil
}

func (s *step) run(c *command.JobsCommand) error {
	switch op := c.Op.(type) {
	case *command.JobsCommand_Begin:
		s.begin()
	case *command.JobsCommand_Submit:
		return s.submit(op.Submit)
	case *command.JobsCommand_Control:
		return s.control(c.Uid, op.Control)
	case *command.JobsCommand_Plan:
		s.plan(op.Plan)
	case *command.JobsCommand_Report:
		s.report(op.Report.Outcomes)
	case *command.JobsCommand_Register:
		s.register(op.Register)
	case *command.JobsCommand_Expire:
		s.expire(op.Expire.Nodes)
	case *command.JobsCommand_ForgetNodes:
		s.forgetNodes(op.ForgetNodes.Nodes)
	case *command.JobsCommand_Configure:
		return s.configure(op.Configure)
	case *command.JobsCommand_Purge:
		s.purge(op.Purge)
	case *command.JobsCommand_Upgrade:
		s.upgrade(op.Upgrade)
	case *command.JobsCommand_Volumes:
		return s.volumes(op.Volumes)
	case *command.JobsCommand_Local:
		return s.local(op.Local)
	default:
		panic(fmt.Sprintf("job: unknown command %T", c.Op))
	}
	return nil
}

func (s *step) begin() {
	if s.state.Term == 0 {
		old := legacy.State(s)
		s.state.LastJob, s.state.LastFence = old.LastJob, old.LastFence
	}
	s.state.Term++
	s.result.Number = s.state.Term
}
