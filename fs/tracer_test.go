package fs

import (
	"strconv"
	"strings"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/dc/span"
)

func entryOf(node uint64, mode, links uint32) *fuse.EntryOut {
	return &fuse.EntryOut{NodeId: node, Attr: fuse.Attr{Mode: mode, Nlink: links}}
}

func (n *names) size() (total int) {
	for i := range n {
		total += len(n[i].nodes) + len(n[i].entries) + len(n[i].handles)
	}
	return total
}

func TestTracedPathsFollowRenamesAndForgets(t *testing.T) {
	var n names
	want := func(node uint64, path string) {
		t.Helper()
		if got := n.path(node, "").String(); got != path {
			t.Errorf("node %d: got %s, want %s", node, got, path)
		}
	}
	n.learn(synth.RootID, "data", entryOf(DataRoot, unix.S_IFDIR, 2))
	n.learn(DataRoot, "a", entryOf(10, unix.S_IFDIR, 2))
	n.learn(DataRoot, "b", entryOf(11, unix.S_IFDIR, 2))
	n.learn(10, "f", entryOf(12, unix.S_IFREG, 1))
	n.learn(10, "f", entryOf(12, unix.S_IFREG, 1))
	want(synth.RootID, "/dc")
	want(12, "/dc/data/a/f")

	n.rename(n.path(DataRoot, "a"), n.path(DataRoot, "b"), true)
	want(12, "/dc/data/b/f")
	want(11, "/dc/data/a")
	n.learn(11, "g", entryOf(12, unix.S_IFREG, 1)) // another node has renamed it
	want(12, "/dc/data/a/g")

	n.open(12, 1, opener{})
	n.learn(10, "secret", entryOf(12, unix.S_IFREG, 2))
	if f, _ := n.opened(12, 1, true); f.file.Path().String() != "/dc/data/a/g" {
		t.Errorf("an open file shows another link's name: %s", f.file.Path())
	}

	n.forget(12, 3)
	want(12, "/dc/data/b/secret")
	for _, node := range []uint64{12, 11, 10, DataRoot} {
		n.forget(node, 1)
	}
	want(12, "/dc/data/#12")
	if left := n.size(); left != 0 {
		t.Errorf("%d records are left after the kernel has forgotten all", left)
	}
}

func TestTracedNamesAreBoundedAndMayFormACycle(t *testing.T) {
	var n names
	n.learn(DataRoot, "a", entryOf(10, unix.S_IFDIR, 2))
	n.learn(10, "b", entryOf(11, unix.S_IFDIR, 2))
	n.learn(11, "a", entryOf(10, unix.S_IFDIR, 2))
	if p := n.path(10, ""); len(p.String()) > 4096 || p.Top() == "" {
		t.Errorf("the path of a cycle is %s", p)
	}
	for i := range uint64(maxTracedNames + 20000) {
		n.learn(synth.RootID, strconv.FormatUint(i, 10), entryOf(100+i, unix.S_IFREG, 1))
	}
	if got := n.size(); got > 2*maxTracedNames {
		t.Errorf("%d records for at most %d names", got, maxTracedNames)
	}
}

// answering is a tree in which every request succeeds.
type answering struct{ fuse.RawFileSystem }

func (answering) Lookup(_ <-chan struct{}, _ *fuse.InHeader, _ string, out *fuse.EntryOut) fuse.Status {
	out.NodeId = synth.IDBit | 5
	return fuse.OK
}

func (answering) Open(_ <-chan struct{}, _ *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	out.Fh = 7
	return fuse.OK
}

func (answering) Write(_ <-chan struct{}, _ *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	return uint32(len(data)), fuse.OK
}

// putThrough returns a function that makes the requests of a put by uid 1001.
func putThrough(spans *span.Recorder) func() {
	spans.SetSlow(1 << 62)
	spans.SetOn(true)
	tree := newTracer(answering{fuse.NewDefaultRawFileSystem()}, spans, synth.NewDoor(1, nil), nil)
	h := fuse.InHeader{Unique: 2, NodeId: synth.IDBit | 5, Caller: fuse.Caller{Owner: fuse.Owner{Uid: 1001}}}
	root, asKernel := h, h
	root.NodeId, asKernel.Uid = synth.RootID, 0
	entry, opened, data := &fuse.EntryOut{}, &fuse.OpenOut{}, []byte("value")
	open, write := &fuse.OpenIn{InHeader: h}, &fuse.WriteIn{InHeader: h, Fh: 7}
	writeBack := &fuse.WriteIn{InHeader: asKernel, Fh: 7, WriteFlags: fuse.WRITE_CACHE}
	release := &fuse.ReleaseIn{InHeader: asKernel, Fh: 7}
	return func() {
		tree.Lookup(nil, &root, "row", entry)
		tree.Open(nil, open, opened)
		tree.Write(nil, write, data)
		tree.Write(nil, writeBack, data)
		tree.Release(nil, release)
	}
}

func TestTracingAllocatesNothingWhileNobodyWatches(t *testing.T) {
	if got := testing.AllocsPerRun(100, putThrough(span.NewRecorder())); got != 0 {
		t.Errorf("%v allocations for a put", got)
	}
}

func TestReleasesAndWriteBacksAreTheOpeners(t *testing.T) {
	spans := span.NewRecorder()
	w := spans.Watch(10, func(*span.Op) bool { return true })
	putThrough(spans)()
	ops, _ := w.Take(nil)
	if len(ops) != 5 {
		t.Fatalf("got %d operations, want 5", len(ops))
	}
	for _, op := range ops {
		if op.UID != 1001 || op.Path.String() != "/dc/row" {
			t.Errorf("%s of %s is by uid %d", op.Name, op.Path, op.UID)
		}
	}
}

func TestARecordedPathDoesNotFollowLaterRenames(t *testing.T) {
	spans := span.NewRecorder()
	spans.SetSlow(1 << 62)
	spans.SetOn(true)
	w := spans.Watch(10, func(*span.Op) bool { return true })
	tree := newTracer(fuse.NewDefaultRawFileSystem(), spans, synth.NewDoor(1, nil), nil)
	n := &tree.names
	n.learn(synth.RootID, "data", entryOf(DataRoot, unix.S_IFDIR, 2))
	n.learn(DataRoot, "pub", entryOf(10, unix.S_IFDIR, 2))
	tree.Rename(nil, &fuse.RenameIn{InHeader: fuse.InHeader{NodeId: 10}, Newdir: 10}, "x", strings.Repeat("y", 1024))
	n.rename(n.path(DataRoot, "pub"), n.path(DataRoot, "secret"), false)
	ops, _ := w.Take(nil)
	wantTo := ("/dc/data/pub/" + strings.Repeat("y", 1024))[:1024] + "..."
	if op := ops[0]; op.Path.String() != "/dc/data/pub/x" || op.To.String() != wantTo {
		t.Errorf("got %s to %s", op.Path, op.To)
	}
}

// sameFile is a tree in which every name is node 12.
type sameFile struct{ fuse.RawFileSystem }

func (sameFile) Lookup(_ <-chan struct{}, _ *fuse.InHeader, _ string, out *fuse.EntryOut) fuse.Status {
	*out = *entryOf(12, unix.S_IFREG, 1)
	return fuse.OK
}

func TestAFileKeepsItsNameWhenItsPagesAreDropped(t *testing.T) {
	spans := span.NewRecorder()
	spans.SetSlow(1 << 62)
	spans.SetOn(true)
	w := spans.Watch(10, func(*span.Op) bool { return true })
	tree := newTracer(sameFile{fuse.NewDefaultRawFileSystem()}, spans, synth.NewDoor(1, nil), nil)
	byNumber := func() { tree.Lookup(nil, &fuse.InHeader{NodeId: synth.RootID}, ".dc-pages-12", &fuse.EntryOut{}) }
	byNumber()
	tree.Lookup(nil, &fuse.InHeader{NodeId: DataRoot}, "f", &fuse.EntryOut{})
	byNumber()
	tree.Forget(12, 2)
	tree.GetAttr(nil, &fuse.GetAttrIn{InHeader: fuse.InHeader{NodeId: 12}}, &fuse.AttrOut{})
	var paths []string
	ops, _ := w.Take(nil)
	for _, op := range ops {
		paths = append(paths, op.Path.String())
	}
	if got, want := strings.Join(paths, " "), "/dc/data/#12 /dc/data/f /dc/data/f /dc/data/f"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// numbering is a tree in which a lookup gives the node after its directory.
type numbering struct{ fuse.RawFileSystem }

func (numbering) Lookup(_ <-chan struct{}, h *fuse.InHeader, _ string, out *fuse.EntryOut) fuse.Status {
	out.NodeId = synth.IDBit | (h.NodeId + 1)
	return fuse.OK
}

func TestAReaderOfLiveFromBeforeRecordingIsNotRecorded(t *testing.T) {
	spans := span.NewRecorder()
	spans.SetSlow(1 << 62)
	w := spans.Watch(10, func(*span.Op) bool { return true })
	tree := newTracer(numbering{fuse.NewDefaultRawFileSystem()}, spans, synth.NewDoor(1, nil), nil)
	entry := fuse.EntryOut{NodeId: synth.RootID}
	for _, name := range []string{traceName, "live"} {
		tree.Lookup(nil, &fuse.InHeader{NodeId: entry.NodeId}, name, &entry)
	}
	spans.SetOn(true)
	tree.Read(nil, &fuse.ReadIn{InHeader: fuse.InHeader{NodeId: entry.NodeId}, Fh: 7}, nil)
	if ops, _ := w.Take(nil); len(ops) > 0 {
		t.Errorf("%s of %s is recorded", ops[0].Name, ops[0].Path)
	}
}

func BenchmarkTracedPut(b *testing.B) {
	put := putThrough(span.NewRecorder())
	b.ReportAllocs()
	for b.Loop() {
		put()
	}
}
