package service

import (
	"context"
	"strconv"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/proc"
	"missingos/srv/proc/host"
	"missingos/srv/rpc"
	"missingos/srv/tree"
)

// A Server answers for the processes of this machine.
type Server struct {
	dcpb.UnimplementedProcServer
	Host   *host.Host
	Node   string // the name of this one
	Access tree.Access
}

// Register adds s to a gRPC server.
func (s *Server) Register(r grpc.ServiceRegistrar) { dcpb.RegisterProcServer(r, s) }

// Guard returns the rows of the service. Its handlers judge their callers themselves.
func (s *Server) Guard() guard.Table {
	// Root's processes include the daemons of the members, so no login on a worker makes one their owner.
	notRoot := guard.Row{Class: guard.User, Check: func(_ context.Context, c *guard.Call) error {
		if c.Worker && c.Who.UID == 0 && c.Who.Job == "" {
			return dc.Errorf(dc.Denied, "", "",
				"root on a worker may not inspect or signal the processes of other nodes")
		}
		return nil
	}}
	return guard.Table{
		dcpb.Proc_List_FullMethodName:   {Class: guard.User},
		dcpb.Proc_Status_FullMethodName: {Class: guard.User},
		dcpb.Proc_Read_FullMethodName:   notRoot,
		dcpb.Proc_Signal_FullMethodName: notRoot,
	}
}

func (s *Server) path(pid int) string { return "proc/" + s.Node + "/" + strconv.Itoa(pid) }

// admit checks a request about a file of a process. A process of a job that the policy hides does not exist.
func (s *Server) admit(
	ctx context.Context, h *dcpb.Header, verb dc.Verb, ref *dcpb.ProcRef, file string,
) (dc.Principal, error) {
	who := rpc.Principal(h)
	viewer := s.Access.Viewer(who)
	if err := s.Access.Authorize(who, verb, s.path(int(ref.GetPid()))+"/"+file); err != nil || viewer.Free() {
		return who, err
	}
	status, err := s.Host.Status(ctx, who, decodeRef(ref))
	if err == nil && !viewer.SeesJob(status.Job) {
		err = dc.Errorf(dc.NotFound, "", "", "there is no such process")
	}
	return who, err
}

// List implements dcpb.ProcServer.
func (s *Server) List(ctx context.Context, req *dcpb.ProcListRequest) (*dcpb.ProcListReply, error) {
	who := rpc.Principal(req.Header)
	viewer, err := s.Access.Admit(who, "proc/"+s.Node, "proc/.dc/ps", "proc/.dc/ps.json", "proc/.dc/query")
	if err != nil {
		return nil, err
	}
	filter := proc.Filter{Job: string(req.Job), User: string(req.User), Grep: req.Grep, Tasks: req.Tasks}
	matches, err := filter.Compile()
	if err != nil {
		return nil, err
	}
	free := viewer.Free()
	list, err := s.Host.List(ctx, who, func(p *proc.Process) bool {
		return (free || viewer.Reads(s.path(p.PID)) && viewer.SeesJob(p.Job)) && matches(p)
	})
	if err != nil {
		return nil, err
	}
	reply := &dcpb.ProcListReply{Processes: make([]*dcpb.ProcProcess, len(list))}
	for i := range list {
		reply.Processes[i] = encodeProcess(&list[i])
	}
	return reply, nil
}

// Status implements dcpb.ProcServer.
func (s *Server) Status(ctx context.Context, req *dcpb.ProcStatusRequest) (*dcpb.ProcStatusReply, error) {
	who, err := s.admit(ctx, req.Header, dc.VerbRead, req.Ref, "status")
	if err != nil {
		return nil, err
	}
	status, err := s.Host.Status(ctx, who, decodeRef(req.Ref))
	if err != nil {
		return nil, err
	}
	return encodeStatus(&status), nil
}

// Read implements dcpb.ProcServer.
func (s *Server) Read(ctx context.Context, req *dcpb.ProcReadRequest) (*dcpb.ProcReadReply, error) {
	who, err := s.admit(ctx, req.Header, dc.VerbRead, req.Ref, req.File)
	if err != nil {
		return nil, err
	}
	content, err := s.Host.Read(ctx, who, decodeRef(req.Ref), proc.File(req.File))
	if err != nil {
		return nil, err
	}
	return &dcpb.ProcReadReply{Content: content}, nil
}

// Signal implements dcpb.ProcServer.
func (s *Server) Signal(ctx context.Context, req *dcpb.ProcSignalRequest) (*dcpb.ProcSignalReply, error) {
	who, err := s.admit(ctx, req.Header, dc.VerbWrite, req.Ref, "ctl")
	if err == nil {
		err = s.Host.Signal(ctx, who, decodeRef(req.Ref), int(req.Signal))
	}
	if err != nil {
		return nil, err
	}
	return &dcpb.ProcSignalReply{}, nil
}
