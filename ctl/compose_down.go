package ctl

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"

	"missingos/ctl/internal/compose"
	"missingos/scheduler/jobspec"
)

func composeDown(ctx context.Context, c composeCall) error {
	if len(c.args) > 0 {
		return usagef("compose down takes no arguments; stop one service with `dcctl job stop PROJECT-SERVICE`")
	}
	// With a name, the file is needed only to tell which volumes to delete.
	file, _, unreadable := compose.Load(ctx, c.source)
	name := c.source.Name
	if unreadable == nil {
		name = file.Name
	} else if name == "" {
		return fmt.Errorf("%w\nThis command needs only the project's name, which -p gives", unreadable)
	}
	p, err := openComposeProject(c.Env, name)
	if err != nil {
		return err
	}
	if len(p.store.Services)+len(p.store.Volumes) == 0 {
		c.warn("you have nothing of a project " + p.name + " in the cluster")
		return nil
	}
	unlock, err := p.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	if file != nil {
		p.store.Disown(file)
	}
	if c.hasOnlyName() {
		file, unreadable = nil, nil
	}
	removed := &table{columns: []string{"removed", "name"}}
	switch err = p.remove(ctx, removed); {
	case err != nil || !c.volumes:
	case unreadable != nil:
		err = fmt.Errorf("%w\nNo volume was deleted, because the file says which; to delete all, leave out -f",
			unreadable)
	default:
		deleted, kept := p.store.Deletable(file, c.removeOrphans)
		for _, source := range kept {
			c.warn(source + " was not deleted, because no enabled service of the file has it")
		}
		err = p.removeVolumes(deleted, kept, removed)
	}
	c.pruneImages(p)
	return errors.Join(err, p.store.SaveOrRemove(), removed.print(c.Stdout, c.JSON))
}

func (p *composeProject) remove(ctx context.Context, removed *table) error {
	jobs, err := p.jobsOf(nil)
	if err == nil {
		err = p.removeJobs(ctx, jobs, removed)
	}
	if err != nil {
		return err
	}
	p.store.NoteDown()
	for _, name := range p.store.Secrets {
		if err := os.Remove(p.store.SecretFile(name)); err == nil {
			removed.rows = append(removed.rows, []string{"secret", name})
		} else if !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	p.store.Secrets = nil
	return nil
}

func (p *composeProject) removeVolumes(deleted, kept []string, removed *table) error {
	for _, source := range deleted {
		if _, err := os.Lstat(p.store.Local(source)); errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err := p.removeVolume(source); err != nil {
			return err
		}
		delete(p.store.Disks.SizeMiB, source)
		removed.rows = append(removed.rows, []string{"volume", source})
	}
	p.store.Volumes = slices.DeleteFunc(p.store.Volumes, func(v string) bool { return !slices.Contains(kept, v) })
	if len(kept) == 0 {
		p.store.Services = nil
	}
	return nil
}

// removeJobs begins with the last, which nothing depends on.
func (p *composeProject) removeJobs(ctx context.Context, jobs []*composeJob, removed *table) error {
	defer p.showLine("")
	for i, j := range slices.Backward(jobs) {
		p.showLine(progressBar(len(jobs)-1-i, len(jobs)) + " stopping " + j.service)
		if err := p.stopJob(ctx, j); err != nil {
			return err
		}
		if err := os.Remove(j.dir); err != nil {
			return err
		}
		removed.rows = append(removed.rows, []string{"job", filepath.Base(j.dir)})
	}
	return nil
}

func (p *composeProject) stopJob(ctx context.Context, j *composeJob) error {
	if err := tellJob(j.dir, "stop"); err != nil {
		return err
	}
	select {
	case end := <-awaitEnd(j.dir):
		return end.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// removeVolume refuses a volume that another job of the caller mounts, as one of another project may.
func (p *composeProject) removeVolume(source string) error {
	jobs, err := p.readTable("jobs/.dc/ps")
	if err != nil {
		return err
	}
	for _, row := range jobs.rows {
		if hasEnded(jobs.cell(row, "phase")) {
			continue
		}
		name := jobs.cell(row, "job")
		text, _ := os.ReadFile(filepath.Join(p.jobs, name, "spec.yaml")) // others' jobs cannot reach the volume
		spec, err := jobspec.Parse(text)
		if err == nil && slices.ContainsFunc(spec.Volumes, func(v jobspec.Volume) bool {
			return jobspec.Within(v.Source, source)
		}) {
			return fmt.Errorf("%s was not deleted, because the job %s mounts it", source, name)
		}
	}
	p.forgetVolumesIn(source)
	p.showLine("deleting " + source)
	defer p.showLine("")
	return os.RemoveAll(p.store.Local(source))
}

// forgetVolumesIn takes the disks and exclusive volumes of a source that is about to go off `volume ls`. If that fails,
// the leader does it later.
func (p *composeProject) forgetVolumesIn(source string) {
	t, err := p.readTable("jobs/.dc/volumes")
	for i := 0; err == nil && i < len(t.rows); i++ {
		name, _ := url.PathUnescape(t.cell(t.rows[i], "volume"))
		if t.cell(t.rows[i], "state") == "free" && jobspec.Within(name, source) {
			_ = os.WriteFile(filepath.Join(p.jobs, ".dc/volumes.ctl"), []byte("rm "+url.PathEscape(name)+"\n"), 0)
		}
	}
}
