package synth

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/synth/internal/copies"
)

// After a search that was cut, the writer gets the reader's inode, whose size the kernel sets to 0.
func TestATruncationWaitsForASlowReaderIfAnyFileMayBeWatched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const reader, writer = 1 << 30, 1<<30 + 1 // no thread has such an id
		f := Value("f", ValueSpec{Read: func(context.Context) ([]byte, error) { return nil, nil }})
		s := NewServer(NewDoor(1, nil), Static(""))
		defer s.Close()
		s.Attach(func([]byte) error { return nil })
		s.watchers.cut, s.watchers.until = true, time.Now().Add(time.Hour)
		open := func(thread, flags uint32) *fuse.OpenIn {
			in := &fuse.OpenIn{Flags: flags}
			in.Pid = thread
			in.NodeId = s.rememberFile(f, place{}, &fuse.Attr{Ino: 7, Mode: unix.S_IFREG, Size: 5}, &in.InHeader)
			return in
		}
		in := open(reader, unix.O_RDONLY)
		k, _ := s.inodeOf(in.NodeId)
		slow := s.open(in.NodeId, k, &in.InHeader, in.Flags, false, false)

		admitted := make(chan *inodeUser, 1)
		go func() { admitted <- s.admit(t.Context(), open(writer, unix.O_WRONLY|unix.O_TRUNC), f) }()
		time.Sleep(copies.FirstReadWait / 2)
		if len(admitted) > 0 {
			t.Error("the writer has not waited for the reader")
		}
		slow.release()
		if <-admitted == nil {
			t.Error("the writer has not got the inode that may be watched")
		}
	})
}
