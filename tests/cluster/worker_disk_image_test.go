package cluster

import (
	"errors"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// disks has the worker try to change an image that its job may write, with the token that Stat shows to anybody.
func (f *workerFiles) disks() {
	expect := func(what, method string, req proto.Message, want error) {
		f.t.Helper()
		if _, err := f.w.call(f.t, f.w.job, f.group, "/dc.v1.Data/"+method, req); !errors.Is(err, want) {
			f.t.Errorf("%s of an image %s: %v, want %v", method, what, err, want)
		}
	}
	dir := f.make(f.w.alice, f.alices, "disk", file.Dir|0o755)
	create := &dcpb.DataMakeRequest{Parent: dir, Name: []byte(file.DiskImage), Mode: file.Regular | 0o600, Disk: true}
	expect("by a worker", "Make", create, dc.Denied)
	image, _, err := f.d.Make(f.w.on(f.t, f.w.alice),
		file.Make{Dir: file.Ino(dir), Name: file.DiskImage, Mode: create.Mode, Disk: true})
	f.must(err)
	ino, daemon := uint64(image.Ino), f.w.on(f.t, f.w.daemon)
	commit := func(what string, token uint64, want error) {
		f.t.Helper()
		q := &dcpb.DataCommitRequest{Ino: ino, HasInline: true, Inline: []byte("x"), DiskToken: token}
		expect(what, "Commit", q, want)
	}

	f.must(errOf(f.d.AttachDisk(daemon, image.Ino, 0, 1, false)))
	commit("that a member holds", 1, dc.NotOwner)
	f.must(errOf(f.d.AttachDisk(daemon, image.Ino, 1, f.w.idle.Node, true)))
	commit("that another worker holds", 2, dc.NotOwner)
	f.must(errOf(f.d.AttachDisk(daemon, image.Ino, 2, f.w.daemon.Node, true)))
	commit("that it holds", 3, nil)
	for _, method := range []string{"Commit", "Append", "SetAttr", "Clone"} {
		expect("without the token", method, f.writeRequests(ino)["Data/"+method], dc.NotOwner)
	}

	if _, err := f.d.TrustDisk(f.w.on(f.t, f.w.alice), image.Ino); !errors.Is(err, dc.Denied) {
		f.t.Errorf("its owner trusts an image: %v", err)
	}
	f.must(errOf(f.d.TrustDisk(daemon, image.Ino)))
	commit("that has been trusted since", 3, dc.Stale)
	commit("that nobody holds", 4, dc.NotOwner)
}
