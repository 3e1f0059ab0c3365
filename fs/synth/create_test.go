package synth

import (
	"context"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc"
)

// A oneFile is a directory in which one file can be created.
type oneFile struct {
	Dir
	refusal error
	commits int
	file    File
}

func (d *oneFile) KeyToCreate(context.Context, string) string { return "d/f" }

func (d *oneFile) Create(ctx context.Context, _ string, flags, _ uint32) (Node, Handle, error) {
	d.commits++
	h, _ := d.file.Open(ctx, flags)
	return d.file, h, d.refusal
}

func (d *oneFile) Lookup(context.Context, string) (Node, error) { return d.file, nil }

// These orders of requests cannot be forced on a real mount.
func TestRequestsBeforeTheCreatorsGetAttr(t *testing.T) {
	const creator, other = 1, 2
	header := func(node uint64, thread uint32) fuse.InHeader {
		return fuse.InHeader{NodeId: node, Caller: fuse.Caller{Pid: thread}}
	}
	create := func(refusal error, checks bool) (s *Server, d *oneFile, dir uint64, out fuse.CreateOut) {
		d = &oneFile{Dir: Static("d"), refusal: refusal, file: Ctl("d/f", CtlSpec{})}
		s = NewServer(NewDoor(1, nil), Static(""))
		t.Cleanup(s.Close)
		dir = s.remember(d, target{}.child("d"))
		s.nodes[dir].burst = &burst{turns: burstTurns, last: time.Now().Add(time.Hour)}
		s.kernelChecksCreated.Store(checks)
		st := s.Create(nil, &fuse.CreateIn{InHeader: header(dir, creator)}, "f", &out)
		if st != fuse.OK || (d.commits == 0) != checks {
			t.Fatalf("CREATE: %v after %d commits", st, d.commits)
		}
		return s, d, dir, out
	}
	create(nil, false)
	for refusal, want := range map[error]fuse.Status{nil: fuse.OK, dc.Exists: fuse.Status(Errno(dc.Exists))} {
		s, d, dir, made := create(refusal, true)
		var found fuse.EntryOut
		s.Lookup(nil, new(header(dir, other)), "f", &found)
		if d.commits != 1 || (found.NodeId == made.NodeId) != (refusal == nil) || found.AttrTimeout() != 0 {
			t.Errorf("%v: the lookup got %v after %d commits", refusal, &found, d.commits)
		}
		for _, thread := range []uint32{other, creator} {
			var out fuse.AttrOut
			got := s.GetAttr(nil, &fuse.GetAttrIn{InHeader: header(made.NodeId, thread)}, &out)
			if got != want || d.commits != 1 || out.Timeout() != 0 {
				t.Errorf("%v: thread %d got %v after %d commits", refusal, thread, got, d.commits)
			}
		}
	}
	for commits := range 2 { // without a commit, the creator was killed
		s, d, dir, made := create(nil, true)
		if commits > 0 {
			s.GetAttr(nil, &fuse.GetAttrIn{InHeader: header(made.NodeId, creator)}, &fuse.AttrOut{})
		}
		s.Release(nil, &fuse.ReleaseIn{InHeader: header(made.NodeId, 0), Fh: made.Fh})
		var found fuse.EntryOut
		s.Lookup(nil, new(header(dir, other)), "f", &found)
		if d.commits != commits || s.Handles()+len(s.creations) != 0 || found.NodeId != nodeID("d/f") {
			t.Errorf("after the release: %d commits, %d handles, %v", d.commits, s.Handles(), &found)
		}
	}
}
