package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"slices"

	"missingos/srv/backup/store"
	"missingos/srv/dc"
)

const (
	objectBytes     = 8 * dc.MiB // an object ends with the frame that reaches this
	parallelUploads = 3
)

// An uploader stores objects in the background. One goroutine calls its methods.
type uploader struct {
	store   store.Store
	fail    context.CancelCauseFunc // ends the context that the methods are given
	run     [8]byte
	named   int
	running []chan struct{} // closed when a task has ended; the oldest first
	spare   chan []byte
	written int64 // bytes of the objects that were handed over
}

func newUploader(s store.Store, fail context.CancelCauseFunc) *uploader {
	u := &uploader{store: s, fail: fail, spare: make(chan []byte, parallelUploads+1)}
	_, _ = rand.Read(u.run[:]) // it never fails
	return u
}

// start runs a task, as soon as fewer than parallelUploads are running.
func (u *uploader) start(task func() error) {
	if len(u.running) == parallelUploads {
		<-u.running[0]
		u.running = slices.Delete(u.running, 0, 1)
	}
	done := make(chan struct{})
	u.running = append(u.running, done)
	go func() {
		defer close(done)
		if err := task(); err != nil {
			u.fail(err)
		}
	}()
}

// startAfter runs a task once everything that was started before it is durable.
func (u *uploader) startAfter(ctx context.Context, task func() error) {
	earlier := slices.Clone(u.running)
	u.start(func() error {
		for _, done := range earlier {
			<-done
		}
		if err := context.Cause(ctx); err != nil {
			return err
		}
		return task()
	})
}

// wait returns when all tasks have ended, with the first failure.
func (u *uploader) wait(ctx context.Context) error {
	for _, done := range u.running {
		<-done
	}
	u.running = nil
	return context.Cause(ctx)
}

// An objectWriter appends frames to a series of objects.
type objectWriter struct {
	up        *uploader
	fullBytes int    // replaces objectBytes, unless it is 0
	name      string // of the object in data
	data      []byte
	objects   []Object // handed to the uploader
}

// add returns the object and the offset at which the frame is stored.
func (w *objectWriter) add(ctx context.Context, f frame) (name string, offset int64) {
	if len(w.data) == 0 {
		w.up.named++
		w.name = fmt.Sprintf("%s%x-%08x", objectPrefix, w.up.run, w.up.named)
	}
	full := cmp.Or(w.fullBytes, objectBytes)
	if need := len(w.data) + frameHeaderBytes + len(f.payload); need > cap(w.data) && need > dc.MiB {
		w.data = append(w.up.buffer(full+lastFrameBytes), w.data...)
	}
	name, offset = w.name, int64(len(w.data))
	if w.data = appendFrame(w.data, name, f); len(w.data) >= full {
		w.flush(ctx)
	}
	return name, offset
}

const (
	lastFrameBytes   = blockFrameBytes + dc.MaxBlockBytes + 256*dc.KiB // enough for any frame of blocks
	largeBufferBytes = objectBytes + lastFrameBytes                    // a smaller buffer is not used again
)

func (u *uploader) buffer(size int) []byte {
	select {
	case b := <-u.spare:
		if cap(b) >= size {
			return b
		}
	default:
	}
	return make([]byte, 0, size)
}

// flush ends the current object.
func (w *objectWriter) flush(ctx context.Context) {
	if len(w.data) == 0 {
		return
	}
	u, name, data := w.up, w.name, w.data
	w.objects, w.data = append(w.objects, Object{name, int64(len(data))}), nil
	u.written += int64(len(data))
	u.start(func() error {
		err := u.store.Put(ctx, name, data)
		if err == nil && cap(data) >= largeBufferBytes {
			select {
			case u.spare <- data[:0]:
			default:
			}
		}
		return err
	})
}

// A frameReader reads the frames of one object in order.
type frameReader struct {
	repo   *Repository
	object Object
	from   io.Reader
	offset int64 // of the next frame
}

func (r *Repository) frames(ctx context.Context, o Object) *frameReader {
	return &frameReader{repo: r, object: o, from: r.openObject(ctx, o.Name, int(min(o.Size, readAheadBytes)))}
}

// next returns a frame whose checksum is right, or io.EOF.
func (r *frameReader) next(b *frameBuffers) (frame, error) {
	if r.offset >= r.object.Size {
		return frame{}, io.EOF
	}
	f, err := b.readFrame(r.from, r.object.Name, r.offset)
	if err == io.EOF {
		err = errTruncated
	}
	if err == errTruncated || err == errChecksum {
		err = r.repo.damaged(r.object.Name, err)
	}
	r.offset += int64(frameHeaderBytes + len(f.payload))
	return f, err
}

// A contentReader reads the content of a series of objects. No record spans two frames.
type contentReader struct {
	repo    *Repository
	objects []Object // not opened yet
	frames  *frameReader
	rest    []byte // of the current frame; the caller consumes it, and may keep it
}

// fill makes rest non-empty, or returns io.EOF.
func (r *contentReader) fill(ctx context.Context) error {
	for len(r.rest) == 0 {
		var b frameBuffers
		f, err := frame{}, io.EOF
		if r.frames != nil {
			f, err = r.frames.next(&b)
		}
		if err == io.EOF && len(r.objects) > 0 {
			r.frames, r.objects = r.repo.frames(ctx, r.objects[0]), r.objects[1:]
			continue
		} else if err != nil {
			return err
		}
		if r.rest, err = b.decode(f, r.repo.identities); err != nil {
			return r.damaged(err)
		}
	}
	return nil
}

// damaged blames the current object.
func (r *contentReader) damaged(cause error) error {
	return r.repo.damaged(r.frames.object.Name, cause)
}
