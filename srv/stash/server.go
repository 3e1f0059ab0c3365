// Package stash keeps the output of a worker's tasks, and its sealed log and metric segments, in /dc/data.
//
// These files lie below file.JobsDir, where a full member writes as root. A worker cannot, so its [Client] asks the
// [Server] of some member, which allows only what belongs to the worker's own tasks or to its own name.
package stash

import (
	"context"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/job/archive"
	"missingos/srv/rpc"
	"missingos/srv/segment"
)

// Files is /dc/data by paths below its root. A Server needs it, and a Client has it for the paths that it may use.
type Files interface {
	archive.Files
	segment.Files
}

// A Server serves workers on a full member. All fields are required.
type Server struct {
	dcpb.UnimplementedStashServer
	Files    Files
	Standing guard.Standing
	// Node returns a node's record in the cluster map, or nil.
	Node func(dc.NodeID) *dcpb.MetaMapNode
	Job  func(ctx context.Context, id uint64) (*work.Job, error)
	// AuthorizeBelow asks the policy about all that is below a path.
	AuthorizeBelow func(p dc.Principal, verb dc.Verb, path string) error
}

// Register adds the service. Its handler must get the daemon's principal in its context.
func (s *Server) Register(r grpc.ServiceRegistrar) { dcpb.RegisterStashServer(r, s) }

// Guard returns the service's row. Do makes its own checks.
func (s *Server) Guard() guard.Table {
	return guard.Table{dcpb.Stash_Do_FullMethodName: {Class: guard.Node}}
}

// The only paths that a worker can name.
var (
	// JOB/log, or JOB/TASK.ATTEMPT.STREAM
	jobPath = regexp.MustCompile(`^([1-9]\d{0,18})/(?:log|(0|[1-9]\d{0,8})\.\d{1,10}\.std(?:out|err))$`)
	// KIND, KIND/NODE, or KIND/NODE/COPY
	segmentPath = regexp.MustCompile(`^(?:log|metrics|audit)(?:/([^/]+)(?:/([^/]+))?)?$`)
)

// Do implements dcpb.StashServer. A request without an operation only shows that this member answers.
func (s *Server) Do(ctx context.Context, req *dcpb.StashRequest) (*dcpb.StashReply, error) {
	if !guard.FromWorker(ctx) {
		return nil, dc.Errorf(dc.Denied, "stash", req.Path, "this service is for workers")
	}
	if req.Op == dcpb.StashOp_STASH_OP_UNSPECIFIED {
		return &dcpb.StashReply{}, nil
	}
	if req.Off < 0 || req.Off > maxOffset || req.Len > dc.MaxBlockBytes {
		return nil, dc.Errorf(dc.Invalid, "stash", req.Path, "the offset or the length is out of range")
	}
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	who := rpc.Principal(req.Header)
	if name, ok := strings.CutPrefix(req.Path, file.JobsDir+"/"); ok {
		if m := jobPath.FindStringSubmatch(name); m != nil {
			job, _ := strconv.ParseUint(m[1], 10, 64)
			return s.doOutput(ctx, who, req, job, m[2])
		}
		if m := segmentPath.FindStringSubmatch(name); m != nil {
			return s.doSegment(ctx, who.Node, req, m[1], m[2])
		}
	}
	return nil, dc.Errorf(dc.Denied, "stash", req.Path, "this is neither the output of a job nor a sealed segment")
}

// maxOffset is far beyond any output, and far from overflowing.
const maxOffset = 1 << 56

// doOutput serves the log of a job if task is empty, and otherwise the output of that task.
func (s *Server) doOutput(
	ctx context.Context, who dc.Principal, req *dcpb.StashRequest, job uint64, task string,
) (_ *dcpb.StashReply, err error) {
	switch op := req.Op; {
	case task == "" && op == dcpb.StashOp_STASH_OP_STAT && who.Daemon(): // the size of a log that it appends to
		err = s.mayWrite(ctx, who.Node, job, task)
	case op == dcpb.StashOp_STASH_OP_STAT, op == dcpb.StashOp_STASH_OP_READ:
		err = s.mayRead(ctx, who, job)
	case task == "" && op == dcpb.StashOp_STASH_OP_APPEND,
		task != "" && (op == dcpb.StashOp_STASH_OP_WRITE || op == dcpb.StashOp_STASH_OP_REMOVE):
		err = s.mayWrite(ctx, who.Node, job, task)
	default:
		err = errOperation(req)
	}
	if err != nil {
		return nil, err
	}
	return s.do(ctx, req)
}

func errOperation(req *dcpb.StashRequest) error {
	return dc.Errorf(dc.Denied, "stash", req.Path, "a worker may not do this here")
}

func (s *Server) mayRead(ctx context.Context, who dc.Principal, id uint64) error {
	if who.Daemon() {
		return dc.Errorf(dc.Denied, "read output", "", "on a worker this needs a login; run `dcctl login USER`")
	}
	job, err := s.Job(ctx, id)
	if err != nil {
		return err
	}
	if owner := job.Owner.GetUid(); who.UID != owner {
		return dc.Errorf(dc.Denied, "read output", job.Name, "the job belongs to uid %d", owner)
	}
	return s.AuthorizeBelow(who, dc.VerbRead, "jobs/"+job.Name)
}

func (s *Server) mayWrite(ctx context.Context, node dc.NodeID, job uint64, task string) error {
	index, _ := strconv.ParseUint(task, 10, 32)
	for _, fresh := range []bool{false, true} {
		placed, err := s.Standing.Placed(ctx, node, fresh)
		if err != nil || slices.ContainsFunc(placed, func(p *work.Placed) bool {
			return p.Job == job && (task == "" || slices.Contains(p.Tasks, uint32(index)))
		}) {
			return err
		}
	}
	return dc.Errorf(dc.Denied, "write output", "", "no such task of job %d is placed on node %s", job, node)
}

// doSegment serves a worker's own copies. A node may take the name of one that was removed, so the copies that end
// before it joined are not its own.
func (s *Server) doSegment(
	ctx context.Context, node dc.NodeID, req *dcpb.StashRequest, owner, name string,
) (*dcpb.StashReply, error) {
	rec := s.Node(node)
	own := func(name string) bool {
		f, ok := segment.ParseCopyName(name)
		return ok && f.End.Unix() >= rec.JoinedMs/1000
	}
	switch list := req.Op == dcpb.StashOp_STASH_OP_LIST; {
	case rec == nil:
		return nil, dc.Errorf(dc.Unavailable, "stash", req.Path, "this member does not know node %s yet", node)
	case owner == "" && list:
		return &dcpb.StashReply{}, nil // a worker learns of no other node's copies
	case owner != rec.Name || name != "" && !own(name):
		return nil, dc.Errorf(dc.Denied, "stash", req.Path, "a worker has access only to its own copies")
	case list != (name == "") || req.Op == dcpb.StashOp_STASH_OP_APPEND:
		return nil, errOperation(req)
	}
	reply, err := s.do(ctx, req)
	reply.Entries = slices.DeleteFunc(reply.Entries, func(e *dcpb.DataEntry) bool { return !own(string(e.Name)) })
	return reply, err
}

// do carries out a request that has been allowed. Of attributes it tells only sizes. The reply is never nil.
func (s *Server) do(ctx context.Context, req *dcpb.StashRequest) (*dcpb.StashReply, error) {
	switch req.Op {
	case dcpb.StashOp_STASH_OP_STAT:
		a, err := s.Files.Stat(ctx, req.Path)
		return &dcpb.StashReply{Attr: &dcpb.DataAttr{Size: a.Size}}, err
	case dcpb.StashOp_STASH_OP_LIST:
		entries, err := s.Files.List(ctx, req.Path)
		reply := &dcpb.StashReply{}
		for _, e := range entries {
			entry := &dcpb.DataEntry{Name: []byte(e.Name), Attr: &dcpb.DataAttr{Size: e.Attr.Size}}
			reply.Entries = append(reply.Entries, entry)
		}
		return reply, err
	case dcpb.StashOp_STASH_OP_READ:
		data := make([]byte, req.Len)
		n, err := s.Files.ReadAt(ctx, req.Path, data, req.Off)
		return &dcpb.StashReply{Data: data[:n]}, err
	case dcpb.StashOp_STASH_OP_WRITE:
		return &dcpb.StashReply{}, s.Files.WriteAt(ctx, req.Path, req.Data, req.Off)
	case dcpb.StashOp_STASH_OP_APPEND:
		return &dcpb.StashReply{}, s.Files.Append(ctx, req.Path, req.Data, archive.KeptLogBytes)
	case dcpb.StashOp_STASH_OP_REMOVE:
		return &dcpb.StashReply{}, s.Files.Remove(ctx, req.Path)
	}
	return &dcpb.StashReply{}, errOperation(req)
}
