package driver

import (
	"errors"
	"fmt"
	"io/fs"
	"os/exec"
	"path/filepath"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/imagestore"
)

// imagePath returns the name of the task's image in data. A pulled one is found by its digest in the owner's store.
func (t *Task) imagePath(data fs.FS) (string, error) {
	if _, pulled := t.Spec.ImageRef(); !pulled {
		return imageName(data, t.Spec.Image)
	}
	ref, err := imagestore.Parse(t.Pinned)
	if err != nil || ref.Digest == "" {
		return "", errors.New("the job has no digest for it")
	}
	return imagestore.Dir(t.Owner.Uid) + "@" + ref.Digest.String(), nil
}

// providePuller puts dcctl into the sandbox of a task that pulls an image. The host's copy may be out of its sight.
func (p *Process) providePuller() error {
	if command := p.Task().Spec.Command; !p.Sandbox || len(command) == 0 || command[0] != jobspec.PullProgram {
		return nil
	}
	program, err := p.driver.findProgram("dcctl")
	p.Programs = map[string]string{jobspec.PullProgram: program}
	return err
}

// findProgram looks for one of our programs beside the shim, and then in PATH.
func (d *Driver) findProgram(name string) (string, error) {
	beside, _ := filepath.EvalSymlinks(d.cfg.Shim[0])
	program, err := exec.LookPath(filepath.Join(filepath.Dir(beside), name))
	if err != nil {
		if program, err = exec.LookPath(name); err != nil {
			return "", fmt.Errorf("this node has no %s; install it beside dcd", name)
		}
	}
	return program, nil
}
