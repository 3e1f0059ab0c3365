package survivor

import (
	"context"
	"errors"
	"io"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/recovery/recoverypb"
	"missingos/srv/rpc"
	"missingos/srv/tree/builtin"
)

// Serve has s answer `dcd recover` on another node. reopen opens a replica that Force has closed.
func Serve(r grpc.ServiceRegistrar, s *Survivor, reopen func(dc.GroupID) error) {
	recoverypb.RegisterRecoveryServer(r, server{s: s, reopen: reopen})
}

type server struct {
	recoverypb.UnimplementedRecoveryServer
	s      *Survivor
	reopen func(dc.GroupID) error
}

func authorize(h *dcpb.Header) error {
	_, err := rpc.Authorize(h, dc.VerbAdmin, "")
	return dc.Wrap(err, "recover", "")
}

func (r server) Survey(ctx context.Context, req *recoverypb.SurveyRequest) (*recoverypb.SurveyReply, error) {
	if err := authorize(req.Header); err != nil {
		return nil, err
	}
	if req.OnlyVolumes { // the maps of thousands of workers would take gigabytes
		labelled, unlabelled, err := builtin.StoredVolumes(r.s.cfg.Dir)
		reply := &recoverypb.SurveyReply{Volumes: labelled, UnlabelledVolumes: unlabelled}
		return reply, dc.Wrap(err, "list local volumes", r.s.cfg.Dir)
	}
	return r.s.Survey(ctx)
}

func (r server) Read(ctx context.Context, req *recoverypb.ReadRequest) (*recoverypb.ReadReply, error) {
	if err := authorize(req.Header); err != nil {
		return nil, err
	}
	return r.s.Read(ctx, req)
}

func (r server) ShutOut(ctx context.Context, req *recoverypb.ShutOutRequest) (*recoverypb.ShutOutReply, error) {
	if err := authorize(req.Header); err != nil {
		return nil, err
	}
	return &recoverypb.ShutOutReply{}, r.s.ShutOut(ctx, req.Record)
}

func (r server) Force(stream grpc.ClientStreamingServer[recoverypb.ForceRequest, recoverypb.ForceReply]) error {
	req, err := stream.Recv()
	if err == nil {
		err = authorize(req.Header)
	}
	if err != nil {
		return err
	}
	for {
		more, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return err
		}
		req.Changes = append(req.Changes, more.Changes...)
	}
	err = r.s.Force(stream.Context(), req)
	if err := errors.Join(err, r.reopen(dc.GroupID(req.Group))); err != nil {
		return err
	}
	return stream.SendAndClose(&recoverypb.ForceReply{})
}
