package frontend

import (
	"context"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/tree"
)

// A Service tells other nodes the state of this node's listeners. A node has one, for all its protocols.
type Service struct {
	dcpb.UnimplementedListenersServer
	env       *tree.Env
	frontends []*Frontend
}

// NewService makes the service.
func NewService(env *tree.Env, frontends ...*Frontend) *Service {
	return &Service{env: env, frontends: frontends}
}

// Register is for tree.Parts.
func (s *Service) Register(r grpc.ServiceRegistrar) { dcpb.RegisterListenersServer(r, s) }

// Guard is for tree.Parts.
func (s *Service) Guard() guard.Table {
	check := func(_ context.Context, c *guard.Call, req *dcpb.ListenerRequest) error {
		return s.env.Authorize(c.Who, dc.VerbRead, "auth/"+account.ProtocolsDir+req.Protocol+"/status")
	}
	return guard.Table{dcpb.Listeners_State_FullMethodName: {Class: guard.User, Check: guard.For(check)}}
}

// State gives that of one protocol.
func (s *Service) State(_ context.Context, req *dcpb.ListenerRequest) (*dcpb.ListenerState, error) {
	for _, f := range s.frontends {
		if f.name == req.Protocol {
			return f.state.Load(), nil
		}
	}
	return nil, dc.Errorf(dc.Unsupported, "", "", "this node does not know the protocol %.80q", req.Protocol)
}
