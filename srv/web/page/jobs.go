package page

import (
	"context"
	"errors"
	"net/url"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// maxJobsScanned is how many jobs one search looks at. The page offers to go on from there.
const maxJobsScanned = 8 * dc.MaxScanPage

type jobRow struct {
	Name        string `json:"name"`
	Type        string `json:"type"`
	Phase       string `json:"phase"`
	Problem     string `json:"problem,omitempty"`
	Detail      string `json:"detail,omitempty"`
	Owner       uint32 `json:"owner"`
	OwnerName   string `json:"ownerName"`
	Desired     uint32 `json:"desired"`
	Running     uint32 `json:"running"`
	Pending     uint32 `json:"pending"`
	Succeeded   uint32 `json:"succeeded"`
	Failed      uint32 `json:"failed"`
	Version     uint32 `json:"version"`
	SubmittedMs int64  `json:"submitted"`
	EndedMs     int64  `json:"ended"`
}

func rowOf(j *work.Job) jobRow {
	row := jobRow{
		Name: j.Name, Type: j.Type(), Phase: work.Word(j.Phase), Owner: j.Owner.GetUid(), Desired: j.Count,
		Running: j.Running, Pending: j.Pending(), Succeeded: j.Succeeded, Failed: j.Failed, Version: j.Version,
		SubmittedMs: j.SubmittedMs, EndedMs: j.EndedMs, Problem: j.Health.GetProblem(), Detail: j.Health.GetDetail(),
	}
	if j.Paused {
		row.Phase = "paused"
	}
	return row
}

type jobList struct {
	Jobs []jobRow `json:"jobs"`
	Next string   `json:"next,omitempty"` // there may be more after this name
}

// jobs lists the jobs that match every word of q, after the name from. With mine, it lists only the caller's.
func (p *page) jobs(ctx context.Context, q url.Values) (jobList, error) {
	list, words := jobList{Jobs: []jobRow{}, Next: strings.ToValidUTF8(q.Get("from"), "?")}, searchWords(q)
	batch, users := dc.MaxScanPage, p.userNames(ctx)
	who, _ := dc.PrincipalOf(ctx)
	mine := q.Get("mine") != ""
	if len(words) == 0 && !mine {
		batch = pageRows + 1
	}
	for scanned := 0; scanned < maxJobsScanned; scanned += batch {
		asking, cancel := context.WithTimeout(ctx, quorumTimeout)
		jobs, err := p.Jobs.List(asking, list.Next, batch)
		cancel()
		if err != nil {
			return jobList{}, explainJobs(err)
		}
		for _, j := range jobs {
			row := rowOf(j)
			if (!mine || row.Owner == who.UID) && matches(words, []string{row.Name, row.Type, row.Phase, row.Problem}) {
				if len(list.Jobs) == pageRows {
					return list, nil
				}
				row.OwnerName = users.owner(row.Owner)
				list.Jobs = append(list.Jobs, row)
			}
			list.Next = j.Name
		}
		if len(jobs) < batch {
			return jobList{Jobs: list.Jobs}, nil
		}
	}
	return list, nil
}

type taskRow struct {
	Index     uint32 `json:"index"`
	State     string `json:"state"`
	Node      string `json:"node"`
	Attempt   uint32 `json:"attempt"`
	Version   uint32 `json:"version"`
	Exit      *int32 `json:"exit"`
	Reason    string `json:"reason"`
	StartedMs int64  `json:"started"`
	TookMs    int64  `json:"took"` // so far, if it runs

	GPUs     []uint32             `json:"gpus,omitempty"`
	Programs []work.ProgramStatus `json:"programs,omitempty"`
}

type jobDetail struct {
	Job   jobRow    `json:"job"`
	Why   string    `json:"why"`
	Tasks []taskRow `json:"tasks"`
	Next  uint32    `json:"next,omitempty"`
	// MayControl says that the page offers to change the job.
	MayControl bool `json:"mayControl"`
	// TasksHidden says that the policy denies the caller the job's file ps.
	TasksHidden bool `json:"tasksHidden"`
}

// jobsByID is a [Jobs] that can also give a job with its health, which a look-up by name leaves out.
type jobsByID interface {
	Job(ctx context.Context, id uint64) (*work.Job, error)
}

// job describes the job called name, with its tasks from the index from on.
func (p *page) job(ctx context.Context, q url.Values) (jobDetail, error) {
	from, err := number(q, "from")
	if err != nil {
		return jobDetail{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, quorumTimeout)
	defer cancel()
	j, err := p.jobWithFile(ctx, q, "status")
	if err != nil {
		return jobDetail{}, err
	}
	if byID, ok := p.Jobs.(jobsByID); ok {
		if j, err = byID.Job(ctx, j.Id); err != nil {
			return jobDetail{}, explainJobs(err)
		}
	}
	tasks, nodes, err := p.Jobs.Tasks(ctx, j.Id, from, pageRows+1)
	if err != nil {
		return jobDetail{}, explainJobs(err)
	}
	d := jobDetail{Job: rowOf(j), Tasks: []taskRow{}, MayControl: p.mayControl(ctx, j)}
	if d.Why, err = p.Jobs.Why(ctx, j.Id); err != nil {
		return jobDetail{}, explainJobs(err)
	}
	if !p.mayRead(ctx, jobFile(j, "why")) {
		d.Why = ""
	}
	if !p.mayRead(ctx, jobFile(j, "ps")) {
		tasks, d.TasksHidden = nil, true
	}
	d.Job.OwnerName = p.userNames(ctx).owner(d.Job.Owner)
	if len(tasks) > pageRows {
		tasks, d.Next = tasks[:pageRows], tasks[pageRows].Index
	}
	for _, t := range tasks {
		row := taskRow{
			Index: t.Index, State: work.Word(t.State), Node: nodes[t.Node], Attempt: t.Attempt, Reason: t.Reason,
			StartedMs: t.StartedMs, GPUs: t.Gpus, Version: t.Version,
		}
		if len(t.Programs) > 0 && p.mayRead(ctx, jobFile(j, "tasks/"+decimal(t.Index)+"/status")) {
			row.Programs = t.ProgramStatuses()
		}
		if t.EndedMs != 0 && t.Exit >= 0 {
			row.Exit = &t.Exit
		}
		if t.StartedMs != 0 && t.Active() {
			row.TookMs = p.Now().UnixMilli() - t.StartedMs
		} else if t.StartedMs != 0 {
			row.TookMs = t.EndedMs - t.StartedMs
		}
		d.Tasks = append(d.Tasks, row)
	}
	return d, nil
}

func explainJobs(err error) error {
	switch {
	case errors.Is(err, dc.NotFound):
		return dc.Errorf(dc.NotFound, "", "", "there is no job of that name; it may have been removed")
	case dc.KindOf(err) == dc.Unavailable:
		return dc.Errorf(dc.Unavailable, "", "", "the state of jobs needs a quorum, and no leader answered in %v; "+
			"processes, plots, logs and traces do not need one", quorumTimeout)
	}
	return err
}
