package usage

import (
	"context"
	"sync"

	"missingos/srv/dcpb"
)

// Report implements dcpb.UsageServer. The admin socket has checked that the caller is an administrator.
func (s *Service) Report(req *dcpb.UsageRequest, out dcpb.Usage_ReportServer) error {
	ctx, r := out.Context(), &report{Service: s, out: out}
	if req.By != dcpb.UsageRequest_TREE {
		r.begin("owners", 0)
		r.readOwners(ctx)
	}
	r.countNodes(ctx, req)
	switch req.By {
	case dcpb.UsageRequest_USER:
		r.countTablesAndTopics(ctx)
		r.miss("files", r.countFilesByOwner(ctx))
	case dcpb.UsageRequest_TREE:
		r.countTablesAndTopics(ctx)
		r.miss("files", r.countFilesByDirectory(ctx))
	}
	if r.err != nil {
		return r.err
	}
	return ctx.Err()
}

// A report is one call of Report.
type report struct {
	*Service
	owners

	mu          sync.Mutex // held while a message is sent, which slows the count to the pace of dcctl
	out         dcpb.Usage_ReportServer
	step        string
	done, total int64
	err         error // of out
}

// begin starts the next step of the progress that dcctl shows.
func (r *report) begin(step string, total int64) {
	r.mu.Lock()
	r.step, r.done, r.total = step, 0, total
	r.mu.Unlock()
	r.add(0)
}

// add sends entries, and advances the step.
func (r *report) add(done int64, entries ...*dcpb.UsageEntry) {
	for _, e := range entries {
		if e.Uid != nil {
			e.User = r.users[*e.Uid]
		}
	}
	r.send(done, &dcpb.UsageReply{Entries: entries})
}

// miss says that something is not counted, unless err is nil.
func (r *report) miss(what string, err error) {
	if err != nil {
		r.send(0, &dcpb.UsageReply{Missing: []string{missingText(what, err)}})
	}
}

func (r *report) send(done int64, reply *dcpb.UsageReply) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.done += done
	reply.Step, reply.Done, reply.Total = r.step, r.done, r.total
	if r.err == nil {
		r.err = r.out.Send(reply)
	}
}

// readOwners reads at once, since without a quorum each part waits for its timeout.
func (r *report) readOwners(ctx context.Context) {
	var all sync.WaitGroup
	var jobsErr error
	all.Go(func() {
		jobsErr = r.readJobs(ctx, r.Jobs)
		r.miss("the owners of jobs", jobsErr)
	})
	all.Go(func() { r.miss("the owners of local volumes", r.readVolumes(ctx, r.Jobs)) })
	var err error
	r.users, err = r.UserNames(ctx)
	r.miss("the names of users", err)
	if all.Wait(); jobsErr == nil { // else it would wait for the same leader again
		r.miss("GPUs", r.countGPUs(ctx))
	}
}
