package driver

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/image"
	"missingos/scheduler/driver/imagestep"
	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/imagestore"
)

// stepImagesDir, in a task's directory, has a symbolic link to each image that its steps have used. So the next daemon
// keeps them too.
const stepImagesDir = "images"

// serveStepImage unpacks an image for a step that waits in the task's shim (docs/design/slurm.md#steps-in-images).
func (p *Process) serveStepImage() {
	conn, err := p.dial()
	if err != nil {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	p.driver.follows.Go(func() {
		defer conn.Close()
		defer cancel()
		select {
		case <-ctx.Done():
		case <-p.driver.closing: // the shim asks the next daemon
		}
	})
	var request imagestep.Request
	if err = conn.Send(shim.Order{Image: true}); err == nil {
		_, err = imagestep.Receive(conn, &request)
	}
	if err != nil { // no step waits any more
		return
	}
	p.driver.follows.Go(func() {
		_, _ = conn.Receive(&struct{}{}) // the shim hangs up
		cancel()
	})
	var answer imagestep.Image
	var layers []*os.File
	img, err := p.unpackForStep(ctx, request.Image)
	if err == nil {
		answer.Env, answer.Entrypoint, answer.Dir = img.Config.Env, img.Config.Entrypoint, img.Config.WorkingDir
		layers, err = p.openLayers(img)
	}
	if err == nil {
		err = imagestep.Send(conn, answer, layers...)
	}
	if err != nil && ctx.Err() == nil {
		_ = imagestep.Send(conn, imagestep.Image{Error: fmt.Sprintf("%.1000v", err)})
	}
	for _, f := range layers {
		f.Close()
	}
}

// unpackForStep reads the image with the rights that the task has in /dc. Root's files in it go to the task's user, who
// cannot become root there.
func (p *Process) unpackForStep(ctx context.Context, name string) (*image.Image, error) {
	t := p.Task()
	if t == nil || p.driver.cfg.Data == nil {
		return nil, errors.New("this node cannot run images")
	}
	reader := t.Principal()
	reader.Via.Believed = false
	data := p.driver.cfg.Data(dc.WithPrincipal(ctx, reader), t.Owner)
	name, err := stepImageName(data, name, t.Owner.Uid)
	if err != nil {
		return nil, err
	}
	owner := p.HostID(p.UID)
	if p.HasRange() {
		owner = p.RootID
	}
	img, err := p.driver.images.GetHeld(ctx, &p.images, data, name, t.Owner.Uid, owner)
	if err != nil {
		return nil, err
	}
	_ = os.Mkdir(p.path(stepImagesDir), 0o700) // if it is missing, the next call fails
	link := p.path(stepImagesDir + "/" + filepath.Base(filepath.Dir(img.Root)))
	if err := os.Symlink(img.Root, link); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	return img, nil
}

func stepImageName(data fs.FS, name string, uid uint32) (string, error) {
	if strings.HasPrefix(path.Clean(name), jobspec.DataPath) {
		return imageName(data, name)
	}
	ref, err := imagestore.Parse(name)
	if err != nil || ref.Digest == "" {
		return "", fmt.Errorf("it is neither in %s nor a reference with a digest", jobspec.DataPath)
	}
	return imagestore.Dir(uid) + "@" + ref.Digest.String(), nil
}

// openLayers returns mounts that are attached nowhere: the image, and a directory for the changes to it. The shim has
// its own for a task with a disk.
func (p *Process) openLayers(img *image.Image) (layers []*os.File, _ error) {
	dirs := []string{img.Root}
	if p.DiskBytes == 0 {
		dirs = append(dirs, p.path(shim.BundleDir))
		_ = os.Mkdir(dirs[1], 0o700) // if it is missing, the next call fails
	}
	for _, dir := range dirs {
		fd, err := unix.OpenTree(unix.AT_FDCWD, dir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		if err != nil {
			return layers, fmt.Errorf("open_tree: %v", err)
		}
		layers = append(layers, os.NewFile(uintptr(fd), dir))
		// A copy of a shared mount would pass mounts on to the host.
		private := &unix.MountAttr{Propagation: unix.MS_PRIVATE}
		if err := unix.MountSetattr(fd, "", unix.AT_EMPTY_PATH, private); err != nil {
			return layers, fmt.Errorf("mount_setattr: %v", err)
		}
	}
	return layers, nil
}

// stepImages lists the roots of the images that the task's steps have used.
func (p *Process) stepImages() (roots []string) {
	entries, _ := os.ReadDir(p.path(stepImagesDir))
	for _, e := range entries {
		root, _ := os.Readlink(p.path(stepImagesDir + "/" + e.Name()))
		roots = append(roots, root)
	}
	return roots
}

// removeStepChanges removes what steps have written to their images, if the task has ended before they did.
func (p *Process) removeStepChanges() {
	if t := p.Task(); t != nil && t.Spec != nil && t.Spec.FromSbatch() && len(p.stepImages()) > 0 {
		_ = os.RemoveAll(p.path(shim.BundleDir)) // or else it goes with the task's other files
	}
}
