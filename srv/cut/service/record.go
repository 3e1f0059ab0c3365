package service

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/tree"
)

const (
	lastFile = "last.json"
	// maxRecordBytes bounds the destination and the name of a record together.
	maxRecordBytes = 8 * dc.KiB
	// maxDestinations is how many destinations a record remembers.
	maxDestinations = 32
)

// A recordFile is a node's copy of the record of the last backup. The other nodes have theirs, so one that is lost or
// does not decode is ignored.
type recordFile struct {
	path    string
	writing sync.Mutex
	record  atomic.Pointer[cutpb.Record]
}

func (f *recordFile) load(dir string, log *slog.Logger) {
	f.path = filepath.Join(dir, lastFile)
	record := &cutpb.Record{}
	content, err := os.ReadFile(f.path)
	if err == nil {
		err = protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(content, record)
	}
	if err == nil {
		f.record.Store(record)
	} else if !errors.Is(err, fs.ErrNotExist) {
		log.Warn("ignoring the record of the last backup", "err", err)
	}
}

// get returns nil if there is no record.
func (f *recordFile) get() *cutpb.Record { return f.record.Load() }

func (f *recordFile) set(record *cutpb.Record) error {
	f.writing.Lock()
	defer f.writing.Unlock()
	return f.setLocked(record)
}

func (f *recordFile) setLocked(record *cutpb.Record) error {
	content, err := protojson.Marshal(record)
	if err != nil {
		return err
	}
	f.record.Store(record)
	if err := os.MkdirAll(filepath.Dir(f.path), 0o700); err != nil {
		return err
	}
	tmp, err := os.OpenFile(f.path+".tmp", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = tmp.Write(append(content, '\n'))
	if err := errors.Join(err, tmp.Sync(), tmp.Close()); err != nil {
		return err
	}
	return os.Rename(tmp.Name(), f.path)
}

// SetLast implements cutpb.MemberServer.
func (m *Member) SetLast(_ context.Context, req *cutpb.SetLastRequest) (*cutpb.LastReply, error) {
	if err := authorize(req.Header); err != nil {
		return nil, err
	}
	if r := req.Record; r.GetTimeMs() <= 0 || len(r.Destination)+len(r.Name) > maxRecordBytes {
		return nil, dc.Errorf(dc.Invalid, "record backup", "", "a record needs a time, and at most %d bytes of text",
			maxRecordBytes)
	}
	if err := m.last.set(req.Record); err != nil {
		return nil, dc.Wrap(err, "record backup", "")
	}
	return &cutpb.LastReply{Record: req.Record}, nil
}

// Last implements cutpb.MemberServer.
func (m *Member) Last(_ context.Context, req *cutpb.LastRequest) (*cutpb.LastReply, error) {
	if err := authorize(req.Header); err != nil {
		return nil, err
	}
	return &cutpb.LastReply{Record: m.last.get()}, nil
}

// SetLast implements cutpb.BackupServer. It succeeds if any node has stored the record.
func (c *Coordinator) SetLast(ctx context.Context, req *cutpb.SetLastRequest) (*cutpb.LastReply, error) {
	before, err := c.Last(ctx, &cutpb.LastRequest{})
	if err != nil {
		return nil, err
	}
	if req.Record != nil {
		req.Record.Others = otherDestinations(before.Record, req.Record.Destination)
	}
	return c.latest(ctx, tree.Call{Method: cutpb.Member_SetLast_FullMethodName, Request: req, Timeout: slowCallTimeout})
}

// otherDestinations lists what a record, which may be nil, knows of all destinations but one.
func otherDestinations(r *cutpb.Record, destination string) []*cutpb.Record {
	if r == nil {
		return nil
	}
	r = proto.CloneOf(r)
	all := append([]*cutpb.Record{r}, r.Others...)
	r.Others = nil
	all = slices.DeleteFunc(all, func(other *cutpb.Record) bool { return other.Destination == destination })
	return all[:min(len(all), maxDestinations-1)]
}

// Last implements cutpb.BackupServer.
func (c *Coordinator) Last(ctx context.Context, req *cutpb.LastRequest) (*cutpb.LastReply, error) {
	return c.latest(ctx, tree.Call{Method: cutpb.Member_Last_FullMethodName, Request: req})
}

// latest makes a call on the nodes that are up, and returns the latest record among their answers.
func (c *Coordinator) latest(ctx context.Context, call tree.Call) (*cutpb.LastReply, error) {
	call.Nodes = c.upMembers()
	answers, missing := tree.Gather[cutpb.LastReply](ctx, c.env.Fanout, call)
	if len(answers) == 0 {
		return nil, dc.Wrap(missing[0].Err, "backup", "") // this node at least was asked
	}
	reply := &cutpb.LastReply{}
	for _, a := range answers {
		if a.Reply.Record.GetTimeMs() > reply.Record.GetTimeMs() {
			reply.Record = a.Reply.Record
		}
	}
	return reply, nil
}
