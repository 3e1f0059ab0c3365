package driver

import (
	"path/filepath"
	"slices"

	"missingos/scheduler/driver/internal/unpacked"
)

// This file tells the cache of unpacked images what tasks use (docs/design/space.md#caches).

// ImageCache returns the unpacked images as a cache of the node. It gives up nothing before Recover.
func (d *Driver) ImageCache() *unpacked.Cache { return d.images.Cache() }

// startImageCache follows the adoption of all tasks.
func (d *Driver) startImageCache() {
	d.ImageCache().Start(unpacked.Drive{ReserveBytes: d.cfg.ReserveBytes, Release: d.cfg.ReleaseSpace})
	d.follows.Go(func() { d.ImageCache().Run(d.closing) })
}

// holdImages keeps the images of a task that an earlier daemon has started.
func (p *Process) holdImages() {
	for _, root := range p.imageRoots() {
		p.driver.ImageCache().Hold(filepath.Base(filepath.Dir(root)), &p.images)
	}
}

// imageRoots lists the unpacked images of the task's command, its programs and its steps.
func (p *Process) imageRoots() []string {
	roots := slices.DeleteFunc(p.stepImages(), func(root string) bool { return root == "" })
	if p.Image != "" {
		roots = append(roots, filepath.Join(p.dir, p.Image))
	}
	for _, program := range p.Further {
		if program.Image != "" {
			roots = append(roots, filepath.Join(p.dir, program.Image))
		}
	}
	return roots
}
