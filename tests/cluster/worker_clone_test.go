package cluster

import (
	"context"

	"google.golang.org/grpc"

	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// clones has alice copy only what she can read, and only into a staging directory of her own.
func (f *workerFiles) clones() {
	const method = "Data/CloneTree"
	request := func(step command.DataCloneTree_Step, ino uint64) *dcpb.DataCloneTreeRequest {
		return &dcpb.DataCloneTreeRequest{Step: &command.DataCloneTree{Step: step, Ino: ino, Name: []byte("clone")}}
	}
	f.alice("into bob's", method, request(command.DataCloneTree_STEP_BEGIN, f.bobs), refused)
	var staging uint64
	begin := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		q := request(command.DataCloneTree_STEP_BEGIN, f.alices)
		q.Header = h
		out, err := dcpb.NewDataClient(cc).CloneTree(ctx, q)
		staging = out.GetStaging()
		return err
	}
	f.must(f.w.c.Client(1).Mutate(f.w.on(f.t, f.w.alice), f.group, begin))
	copies := func(what string, e *command.DataCloneEntry, want rpcOutcome) {
		q := request(command.DataCloneTree_STEP_COPY, 0)
		e.Name, q.Step.Entries = []byte(what), []*command.DataCloneEntry{e}
		f.alice(what, method, q, want)
	}
	copies("a public file", &command.DataCloneEntry{From: f.public, Dir: staging}, succeeds)
	copies("a private file", &command.DataCloneEntry{From: f.private, Dir: staging}, refused)
	copies("a hidden file", &command.DataCloneEntry{From: f.hidden, Dir: staging}, refused)
	copies("outside staging", &command.DataCloneEntry{From: f.own, Dir: f.bobs}, refused)
	copies("a link", &command.DataCloneEntry{From: f.own, Dir: staging, Copy: f.hidden, CopyDir: f.bobs}, refused)

	freeze := request(command.DataCloneTree_STEP_HOLD, staging)
	freeze.Frozen = f.bobs
	f.alice("a snapshot of bob's", method, freeze, refused)
	freeze.Frozen = f.public
	f.alice("a snapshot of a file", method, freeze, succeeds)
	all, err := f.d.Snapshots(f.w.on(f.t, f.w.daemon), 0)
	f.must(err)
	for _, s := range all {
		if s.Root == file.Ino(f.public) {
			q := request(command.DataCloneTree_STEP_COPY, 0)
			q.Step.Snapshot = uint64(s.ID)
			q.Step.Entries = []*command.DataCloneEntry{{From: f.public, Dir: staging, Name: []byte("frozen")}}
			f.alice("from that snapshot", method, q, succeeds)
		}
	}
	freeze.Step.Step = command.DataCloneTree_STEP_CANCEL
	f.alice("giving up", method, freeze, succeeds)
}
