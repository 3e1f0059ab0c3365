package usage

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"missingos/scheduler/driver"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/srv/tree"
)

// A Service makes reports, and answers those of other nodes.
type Service struct {
	dcpb.UnimplementedUsageServer
	dcpb.UnimplementedUsageSourceServer
	Env   *tree.Env
	Data  *client.Data
	Jobs  *client.Jobs
	Tasks *driver.Driver // nil if the node runs no tasks
	// JobCPU returns the processor time that each job has used on this node in the last period.
	JobCPU func(ctx context.Context, period time.Duration) (map[string]time.Duration, error)
	// UserNames returns the names in /dc/auth/users by uid.
	UserNames func(context.Context) (map[uint32]string, error)
}

// Register adds what other nodes call.
func (s *Service) Register(r grpc.ServiceRegistrar) { dcpb.RegisterUsageSourceServer(r, s) }

// RegisterAdmin adds what dcctl calls.
func (s *Service) RegisterAdmin(r grpc.ServiceRegistrar) { dcpb.RegisterUsageServer(r, s) }

// admit refuses all but administrators and daemons, because the figures ignore the modes of files.
func (s *Service) admit(h *dcpb.Header) error {
	return s.Env.Authorize(rpc.Principal(h), dc.VerbAdmin, "")
}
