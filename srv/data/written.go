package data

import (
	"context"
	"slices"
	"sync"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage/machine/data"
)

// maxWrittenRanges bounds each list of a writeLog. A version without ranges counts as one.
const maxWrittenRanges = 32_768

// maxExceptCtimes bounds the work for one request. A mount sends fewer.
const maxExceptCtimes = 512

// A writeLog has the last changes of a group's files, for nodes that have lost a claim (docs/design/files.md#claims).
// Every replica keeps one, since claims are often lost with a leader.
type writeLog struct {
	mu sync.Mutex
	// A node can do without the log for a file of few extents, so the many changes of those push out no others.
	plain, fragmented writtenList
}

type writtenList struct {
	versions []data.Written // oldest first
	ranges   int
}

func (s *Service) writeLog(g dc.GroupID) *writeLog {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.written[g] == nil {
		s.written[g] = &writeLog{}
	}
	return s.written[g]
}

func (l *writeLog) add(w data.Written) {
	l.mu.Lock()
	defer l.mu.Unlock()
	list := &l.plain
	if w.Fragmented {
		list = &l.fragmented
	}
	list.versions, list.ranges = append(list.versions, w), list.ranges+max(len(w.Ranges), 1)
	for list.ranges > maxWrittenRanges {
		list.ranges -= max(len(list.versions[0].Ranges), 1)
		list.versions[0], list.versions = data.Written{}, list.versions[1:]
	}
}

// between returns what has changed after one version of a file up to another, if it has all of those. It leaves
// out the changes with some ctimes.
func (l *writeLog) between(ino file.Ino, after, upTo uint64, except []int64) (ranges []file.Range, known bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	found := map[uint64]bool{}
	for _, list := range []*writtenList{&l.plain, &l.fragmented} {
		for _, w := range list.versions {
			if w.Ino == ino && after < w.Version && w.Version <= upTo {
				found[w.Version] = true
				if !slices.Contains(except, w.Ctime) {
					ranges = append(ranges, w.Ranges...)
				}
			}
		}
	}
	if after > upTo || uint64(len(found)) != upTo-after {
		return nil, false
	}
	return ranges, true
}

// Written tells which bytes of a file were changed between two versions. Those never change, so it needs no view.
func (s *Service) Written(_ context.Context, q *dcpb.DataWrittenRequest) (*dcpb.DataWrittenReply, error) {
	r, _, err := s.admit("write", q.Header)
	if err != nil {
		return nil, err
	}
	except := q.ExceptCtimes[:min(len(q.ExceptCtimes), maxExceptCtimes)]
	ranges, known := s.writeLog(r.Group()).between(file.Ino(q.Ino), q.After, q.UpTo, except)
	out := &dcpb.DataWrittenReply{Known: known}
	for _, r := range ranges {
		out.Ranges = append(out.Ranges, &dcpb.DataRange{From: r.From, To: r.To})
	}
	return out, nil
}
