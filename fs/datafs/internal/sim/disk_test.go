package sim

import (
	"context"
	"fmt"
	"slices"

	"missingos/fs/datafs"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// useDisk has one holder use an image, which must behave as an array of bytes whatever the faults. Its successor on
// another node then reads it.
func (w *world) useDisk(d *dice) (err error) {
	daemon := dc.WithPrincipal(w.t.Context(), dc.System(0))
	job := dc.WithPrincipal(w.t.Context(), dc.Principal{Job: "db"})
	files := func(node dc.NodeID) datafs.Files { return w.daemons[node].own.Files() }
	dir, _, err := w.cluster.Client(1).Make(daemon, file.Make{Dir: file.Root, Name: "d", Mode: file.Dir | 0o755})
	w.must(err)
	a, err := files(1).DiskImage(job, dir.Ino)
	w.must(err)
	want := make([]byte, int64(w.plan.cells)*cellBytes)
	hold := func(node dc.NodeID) holder {
		a, err = files(1).AttachDisk(daemon, a.Ino, a.Disk.Token, node, false)
		w.must(err)
		image, err := files(node).OpenImage(job, a.Ino, a.Disk.Token)
		w.must(err)
		w.t.Cleanup(image.Close)
		w.must(image.Grow(job, int64(len(want))))
		return holder{w, image, want}
	}
	first, choices := hold(3), d.split()
	w.running.Go(func() { err = first.run(job, choices) })
	if w.withFaults(d, 3); err != nil {
		return err
	}
	if err := first.image.Flush(job); err != nil {
		return fmt.Errorf("the disk fails its last flush: %w", err)
	}
	return hold(2).compare(job)
}

type holder struct {
	*world
	image *datafs.Image
	want  []byte
}

func (h holder) run(ctx context.Context, d *dice) (err error) {
	for step := 1; step <= 2*h.plan.steps && err == nil; step++ {
		h.plan.think(d)
		switch c := (call{kind: pick(d, pwrite, pwrite, fsync, read), value: value(step)}); c.kind {
		case pwrite:
			c.from, c.to = h.plan.span(d)
			off, what := int64(c.from)*cellBytes, fmt.Sprintf("write #%d at %d-%d", c.value, c.from, c.to-1)
			copy(h.want[off:], c.bytes())
			for done := false; !done && err == nil; {
				done, err = h.try(ctx, what, func(ctx context.Context) error {
					return h.image.WriteAt(ctx, c.bytes(), off)
				})
			}
		case fsync:
			_, err = h.try(ctx, "flush", h.image.Flush)
		default:
			_, err = h.try(ctx, "read", h.compare)
		}
	}
	return err
}

// try makes a call. During a fault that may fail with an error after which nothing is lost.
func (h holder) try(ctx context.Context, what string, do func(context.Context) error) (done bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, pick(h.delays, dc.OpTimeout/50, dc.OpTimeout/20, dc.OpTimeout))
	defer cancel()
	began := h.history.now()
	err := do(ctx)
	h.history.note("disk", "%s since %.6f: %v", what, began.Seconds(), err)
	harmless := slices.Contains([]dc.Kind{dc.Unavailable, dc.Again, dc.Conflict}, dc.KindOf(err))
	if err == nil || harmless && h.history.disturbed(began, h.history.now()) {
		return err == nil, nil
	}
	return false, fmt.Errorf("the disk fails: %s: %w", what, err)
}

func (h holder) compare(ctx context.Context) error {
	got := make([]byte, len(h.want))
	if err := h.image.ReadAt(ctx, got, 0); err != nil || slices.Equal(got, h.want) {
		return err
	}
	return fmt.Errorf("the disk has %v, want %v", cellsOf(got), cellsOf(h.want))
}
