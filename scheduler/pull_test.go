package scheduler_test

import (
	"strings"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
	"missingos/storage/command"
)

// submit is as if no image were in the user's store.
func (s *stage) submit(text string) error {
	spec, accepted, err := jobspec.Accept([]byte(text))
	if err != nil {
		return err
	}
	ref, pulled := spec.ImageRef()
	if !pulled {
		return s.Submit(s.uid, text)
	}
	puller := spec.Puller(s.uid, nil, "")
	puller.Mounts = nil // the nodes have no label for sandboxes
	_, err = s.Do(&command.JobsCommand{Op: &command.JobsCommand_Submit{Submit: &command.JobsSubmit{
		Name: spec.Name, Shape: spec.Shape(), Owner: &work.Owner{Uid: s.uid},
		Version: &work.Version{
			Spec: accepted, Pull: &work.Pull{Image: ref.String(), Spec: puller.YAML(), Shape: puller.Shape()},
		},
	}}})
	return err
}

// endPull reports the end of a job's pull. Without a digest it has failed.
func (s *stage) endPull(name string, digest []string) {
	p := s.Cell.Job(s.Named(name).GetPull())
	if p == nil || p.Active() == 0 {
		return
	}
	o := &work.Outcome{
		Job: p.Id, Fence: p.Tasks[0].Fence, Node: p.Tasks[0].Node, What: work.Outcome_FAILED, Exit: 1,
		Sealed: &work.Sealed{Stderr: &work.Span{Data: []byte("no such\ntag\n")}},
	}
	if len(digest) > 0 {
		o.What = work.Outcome_SUCCEEDED
		o.Sealed = &work.Sealed{Stdout: &work.Span{Data: []byte("sha256:" + digest[0] + "\n")}}
	}
	report := &command.JobsReport{Outcomes: []*work.Outcome{o}}
	must(s.Do(&command.JobsCommand{Op: &command.JobsCommand_Report{Report: report}}))
}

func (s *stage) images(name string) string {
	return strings.ReplaceAll("uses "+strings.Join(s.Images(name), " "), "docker.io/library/", "")
}
