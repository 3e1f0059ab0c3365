package job

import (
	"context"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/job/sessionpb"
)

// Guard says who may call the service from a worker. The handlers check the policy and the owner themselves, since they
// read the job anyway.
func (s *Service) Guard() guard.Table {
	user, node := guard.Row{Class: guard.User}, guard.Row{Class: guard.Node}
	return guard.Table{
		dcpb.Jobs_Submit_FullMethodName:    user,
		dcpb.Jobs_Check_FullMethodName:     user,
		dcpb.Jobs_Plan_FullMethodName:      user,
		dcpb.Jobs_Control_FullMethodName:   user,
		dcpb.Jobs_Configure_FullMethodName: user,
		dcpb.Jobs_Get_FullMethodName:       user,
		dcpb.Jobs_List_FullMethodName:      user,
		dcpb.Jobs_Runs_FullMethodName:      user,
		dcpb.Jobs_Versions_FullMethodName:  user,
		dcpb.Jobs_Tasks_FullMethodName:     user,
		dcpb.Jobs_Events_FullMethodName:    user,
		dcpb.Jobs_Await_FullMethodName:     user,
		dcpb.Jobs_Why_FullMethodName:       user,
		dcpb.Jobs_Loads_FullMethodName:     user,
		dcpb.Jobs_Endpoints_FullMethodName: {Class: guard.User, Check: s.checkEndpoints},
		dcpb.Jobs_Register_FullMethodName:  {Class: guard.Node, Check: s.checkRegister},
		dcpb.Jobs_Sync_FullMethodName:      node,
		dcpb.Jobs_Report_FullMethodName:    node,
		dcpb.Jobs_Placed_FullMethodName:    node,

		dcpb.Jobs_OpenVolumes_FullMethodName:  node,
		dcpb.Jobs_AttachDisk_FullMethodName:   node,
		dcpb.Jobs_Volumes_FullMethodName:      user,
		dcpb.Jobs_RemoveVolume_FullMethodName: user,
		dcpb.Jobs_Images_FullMethodName:       user,
		dcpb.Jobs_Batches_FullMethodName:      user,
		dcpb.Jobs_Restored_FullMethodName:     user,
	}
}

func (s *Service) checkEndpoints(_ context.Context, c *guard.Call) error {
	name, _, _ := strings.Cut(c.Request.(*dcpb.JobsQuery).Name, ":")
	return s.cfg.Auth.Authorize(c.Who, dc.VerbRead, "svc/"+name)
}

// checkRegister has a new worker wait until this node's map has it, since its record is made from the map.
func (s *Service) checkRegister(_ context.Context, c *guard.Call) error {
	if m, _ := s.cfg.Member(c.Who.Node); c.Worker && !m.Worker {
		return dc.Errorf(dc.Unavailable, "job.register", "", "the leader's map does not have this worker yet")
	}
	return nil
}

// Guard says who may call the service from a worker.
func (s *Attempts) Guard() guard.Table {
	// A running command ends when the policy ceases to allow it.
	stillAllowed := func(_ context.Context, c *guard.Call) error {
		return s.admitExec(c.Who, c.Request.(*dcpb.AttemptsExecRequest).Exec.GetAttempt())
	}
	return guard.Table{
		dcpb.Attempts_Look_FullMethodName: {Class: guard.User},
		dcpb.Attempts_Exec_FullMethodName: {Class: guard.User, Check: stillAllowed},
		sessionpb.Sessions_Run_FullMethodName: {Class: guard.User, Check: func(_ context.Context, c *guard.Call) error {
			return s.admitSession(c.Who, c.Request.(*sessionpb.RunRequest))
		}},
	}
}
