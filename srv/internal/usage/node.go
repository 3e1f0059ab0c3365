package usage

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// progressEvery is how often a node that makes progress sends a message, even an empty one.
const progressEvery = time.Second

// Node implements dcpb.UsageSourceServer.
func (s *Service) Node(req *dcpb.UsageRequest, out dcpb.UsageSource_NodeServer) error {
	if err := s.admit(req.Header); err != nil {
		return err
	}
	ctx, b := out.Context(), &batch{send: out.Send}
	b.flush()
	b.miss("scratch space", s.countScratch(ctx, b))
	b.miss("local volumes", s.countVolumes(ctx, b))
	if req.By != dcpb.UsageRequest_TREE {
		used, err := s.JobCPU(ctx, time.Duration(req.PeriodMs)*time.Millisecond)
		b.miss("processor time", err)
		for job, d := range used {
			b.add(&dcpb.UsageEntry{Kind: dcpb.UsageEntry_CPU, Job: job, Amount: d.Milliseconds()})
		}
	}
	b.flush()
	return b.err
}

// countScratch measures the directories of attempts, including those that are kept after their end.
func (s *Service) countScratch(ctx context.Context, b *batch) error {
	if s.Tasks == nil {
		return nil
	}
	names, err := s.Tasks.Attempts()
	for _, name := range names {
		e := &dcpb.UsageEntry{Kind: dcpb.UsageEntry_SCRATCH}
		if t, _ := s.Tasks.Recorded(name); t != nil {
			e.Job, e.Uid = t.Job, new(t.Owner.GetUid())
		}
		b.measure(ctx, e, s.Tasks.AttemptDir(name))
	}
	return err
}

func (s *Service) countVolumes(ctx context.Context, b *batch) error {
	dir := filepath.Join(s.Env.Dir, dc.LocalVolumesDir)
	volumes, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, v := range volumes {
		number, _, _ := strings.Cut(v.Name(), ".")
		id, _ := strconv.ParseUint(number, 10, 64) // anything else there has no owner
		b.measure(ctx, &dcpb.UsageEntry{Kind: dcpb.UsageEntry_VOLUME, Id: id}, filepath.Join(dir, v.Name()))
	}
	return err
}

// A batch collects a node's entries into messages.
type batch struct {
	send    func(*dcpb.UsageReply) error
	entries []*dcpb.UsageEntry
	missing []string
	sent    time.Time
	err     error // of send
}

func (b *batch) measure(ctx context.Context, e *dcpb.UsageEntry, dir string) {
	var err error
	e.Amount, err = diskUsage(ctx, dir, b.flushIfDue)
	b.miss("a part of "+dir, err)
	b.add(e)
}

func (b *batch) add(e *dcpb.UsageEntry) {
	b.entries = append(b.entries, e)
	b.flushIfDue()
}

func (b *batch) miss(what string, err error) {
	if err != nil {
		b.missing = append(b.missing, missingText(what, err))
	}
}

func missingText(what string, err error) string {
	return strings.ToValidUTF8(fmt.Sprintf("%s: %v", what, err), "?")
}

func (b *batch) flushIfDue() {
	if len(b.entries) >= dc.MaxScanPage || time.Since(b.sent) >= progressEvery {
		b.flush()
	}
}

func (b *batch) flush() {
	if b.err == nil {
		b.err = b.send(&dcpb.UsageReply{Entries: b.entries, Missing: b.missing})
	}
	b.entries, b.missing, b.sent = nil, nil, time.Now()
}
