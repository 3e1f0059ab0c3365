package job

import (
	"cmp"
	"context"
	"iter"
	"slices"

	"google.golang.org/protobuf/proto"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/machine/job"
)

// A page of Batches ends when it has cost batchPageBytes: its size, the specs that were parsed for it, and
// examinedBytes for each job that was looked at. So it looks at no more than dc.MaxScanPage jobs.
const (
	batchPageBytes = dc.MiB
	examinedBytes  = batchPageBytes / dc.MaxScanPage
)

type batchPosition = dcpb.JobsBatchesRequest_Position

// Batches gives a page of the batch jobs that the caller may read. A page can be empty although more follow.
func (s *Service) Batches(ctx context.Context, r *dcpb.JobsBatchesRequest) (*dcpb.JobsBatches, error) {
	const op = "job.query"
	t, p, err := s.admit(op, r.Header)
	if err == nil {
		err = s.cfg.Auth.Authorize(p, dc.VerbRead, tree+"/.dc/query")
	}
	if err == nil && len(r.Ids) == 0 {
		err = s.cfg.Auth.Authorize(p, dc.VerbRead, tree) // as for any listing
	}
	if err != nil {
		return nil, err
	}
	if len(r.Ids)+len(r.Uids)+len(r.Names) > work.MaxBatchQueryItems {
		return nil, dc.Errorf(dc.TooLarge, op, "", "more than %d ids, uids and names (MaxBatchQueryItems)",
			work.MaxBatchQueryItems)
	}
	reply := &dcpb.JobsBatches{Nodes: map[uint64]string{}}
	return reply, t.replica.View(ctx, func(rd storage.Reader) error {
		page := batchPage{cfg: &s.cfg, rd: rd, who: p, request: r, reply: reply}
		for at, j := range candidates(rd, r) {
			if page.cost >= batchPageBytes {
				reply.Next = at
				break
			}
			page.examine(j)
		}
		return nil
	})
}

// candidates yields the jobs of a request before its filters, each with the position at which it would come first.
// Live jobs come before ended ones, so a job that ends between two pages is not missed.
func candidates(rd storage.Reader, r *dcpb.JobsBatchesRequest) iter.Seq2[*batchPosition, *work.Job] {
	return func(yield func(*batchPosition, *work.Job) bool) {
		endedMs, from := r.From.GetEndedMs(), r.From.GetJob()
		if len(r.Ids) > 0 {
			for _, id := range r.Ids {
				if id < from {
					continue
				}
				if j := job.Holding(rd, id); j != nil {
					if from = j.Id + uint64(max(1, j.Ids)); !yield(&batchPosition{Job: id}, j) {
						return
					}
				}
			}
			return
		}
		if endedMs == 0 {
			for j := range job.LiveFrom(rd, from) {
				if !yield(&batchPosition{Job: j.Id}, j) {
					return
				}
			}
			endedMs, from = r.GetSinceMs(), 0
		}
		if r.SinceMs == nil {
			return
		}
		for j := range job.EndedFrom(rd, endedMs, from) {
			if !yield(&batchPosition{EndedMs: j.EndedMs, Job: j.Id}, j) {
				return
			}
		}
	}
}

// A batchPage is a reply that is being filled.
type batchPage struct {
	cfg     *Config
	rd      storage.Reader
	who     dc.Principal
	request *dcpb.JobsBatchesRequest
	reply   *dcpb.JobsBatches
	cost    int
}

// examine adds a job if it passes the filters.
func (p *batchPage) examine(j *work.Job) {
	r, uid := p.request, j.Owner.GetUid()
	p.cost += examinedBytes
	ofUser := len(r.Uids) == 0 && !r.Mine || slices.Contains(r.Uids, uid) || r.Mine && uid == p.who.UID
	if j.Kind != work.Job_BATCH || j.Stages != nil || j.PullFor != 0 || !ofUser || !p.cfg.mayRead(p.who, j) {
		return
	}
	b := &dcpb.JobsBatches_Batch{Job: j}
	if r.FromTask == 0 {
		shape := job.Shape(p.rd, j)
		if len(r.Names) > 0 && !slices.Contains(r.Names, cmp.Or(shape.GetSbatch().GetName(), j.Name)) {
			return
		}
		b.Summary, b.Need, b.Named = p.summary(j, shape), shape.GetNeed(), job.ByName(p.rd, j.Name).GetId() == j.Id
	}
	p.addTasks(b)
	p.cfg.hidePrivate(p.who, j)
	p.reply.Batches = append(p.reply.Batches, b)
	p.cost += proto.Size(b)
}

// summary returns what the caller may know of a job's spec.
func (p *batchPage) summary(j *work.Job, shape *work.Shape) *work.Sbatch {
	s := shape.GetSbatch()
	if s.GetStep() == 0 { // there is none, or it lacks the indexes
		v := job.Spec(p.rd, j.Id, j.Version)
		p.cost += len(v.GetSpec())
		spec, err := jobspec.ParseKept(v.GetSpec(), v.GetSbatch())
		if err != nil { // it cannot run, and its file why says so
			return &work.Sbatch{Nodes: 1, Tasks: 1, CpusPerTask: 1, Step: 1}
		}
		s = spec.Summary()
	}
	// No file's mode protects these, so the owner is checked even where the kernel's checks can be relied on.
	owns := p.who.UID == j.Owner.GetUid() || privileged(p.who) && !via(p.who).Worker
	if !owns || !p.cfg.Auth.Rules().Decide(p.who, dc.VerbRead, pathOf(j.Name, "spec"), false).Allow {
		s.Comment, s.Command, s.Workdir, s.Stdin, s.Stdout, s.Stderr = "", "", "", "", "", ""
	}
	return s
}

// addTasks reads up to dc.MaxPlanSteps tasks, so those of a job of several nodes come from one view.
func (p *batchPage) addTasks(b *dcpb.JobsBatches_Batch) {
	from, end := p.request.FromTask, min(b.Job.Top, b.Job.Count)
	if from >= end {
		return
	}
	count := min(end-from, dc.MaxPlanSteps)
	if from+count < end {
		b.NextTask = from + count
	}
	for _, t := range job.Tasks(p.rd, b.Job, from, int(count)) {
		if t.Version != 0 {
			t.Reason, t.Sealed = "", nil
			b.Tasks = append(b.Tasks, t)
			p.cfg.nameNode(p.rd, p.reply.Nodes, t.Node)
		}
	}
}
