package data

import (
	"context"
	"errors"
	"math"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// The leader moves inline extents into blocks, and takes new ones only while it keeps up with that
// (docs/design/blocks.md#inline-extents).

const (
	maxInlineExtentBytes = 32 * dc.MiB     // in the files of a group
	inlineEvery          = 2 * time.Second // the longest pause between two passes
	minInlinePause       = 100 * time.Millisecond
)

// checkInline checks a request that brings so many bytes of inline extents.
func (s *Service) checkInline(q *dcpb.DataCommitRequest, bytes int) error {
	if bytes == 0 {
		return nil
	}
	if bytes > file.MaxInlineCommitBytes || q.HasInline {
		return dc.Errorf(dc.Invalid, "write", file.Ino(q.Ino).String(),
			"inline extents must come without an inline run, and have %d bytes at most", file.MaxInlineCommitBytes)
	}
	return s.cfg.Formats.Check(dc.Format013)
}

// admitInline tells whether a group takes so many more bytes of inline extents, and counts them.
func (s *Service) admitInline(g dc.GroupID, bytes int) bool {
	t := s.leaders.Of(g)
	if t == nil || t.inlineBytes.Load()+int64(bytes) > maxInlineExtentBytes {
		return false
	}
	t.inlineBytes.Add(int64(bytes))
	return true
}

// refuseInline answers a commit that is not admitted. An earlier attempt of it may have been, so the answer has to be
// the log's: it proposes a commit for a revision that no file has.
func (s *Service) refuseInline(ctx context.Context, q *dcpb.DataCommitRequest) (*dcpb.DataAttrReply, error) {
	never := &command.DataRevision{Version: math.MaxUint64, Ctime: math.MinInt64}
	op := &command.DataCommand_Commit{Commit: &command.DataCommit{Ino: q.Ino, IfUnchanged: never}}
	out, err := s.change(ctx, "write", q.Header, q.Mtime, &command.DataCommand{Op: op})
	if errors.Is(err, dc.Conflict) {
		err = dc.Errorf(dc.Unsupported, "write", file.Ino(q.Ino).String(),
			"the group takes no inline extents at the moment; store the data in a block")
	}
	return out, err
}

// tendInline makes a pass whenever there may be inline extents, until ctx ends.
func (s *Service) tendInline(ctx context.Context, r replica.Replica, t *term) {
	var clean uint64 // t.applied before a pass that left nothing
	left, rest := int64(maxInlineExtentBytes), inlineEvery
	for ctx.Err() == nil {
		at, before := t.applied.Load(), t.inlineBytes.Load()
		rest = nextInlinePause(rest, before-left)
		if at != clean || before > 0 {
			var err error
			left, err = s.moveInline(ctx, r)
			s.report(ctx, r, "move inline extents to blocks", err)
			if err != nil { // writers are to meet the failure themselves
				left, rest = maxInlineExtentBytes, compactBackoff
			}
			t.inlineBytes.Add(left - before)
			clean = at
		}
		retry.Sleep(ctx, rest)
	}
}

// nextInlinePause is how long writers take to fill a quarter of the limit, if the last pause brought so many bytes.
func nextInlinePause(last time.Duration, admittedBytes int64) time.Duration {
	pause := last * (maxInlineExtentBytes / 4) / time.Duration(max(admittedBytes, 1))
	return min(max(pause, minInlinePause), inlineEvery)
}

// moveInline moves the group's inline extents into blocks, and tells how many bytes it has to leave for now.
func (s *Service) moveInline(ctx context.Context, r replica.Replica) (left int64, _ error) {
	for ino, off := file.Ino(0), int64(0); ; {
		var found data.Stretch
		var movable *command.DataInode
		err := r.Local(func(rd storage.Reader) error {
			ino, found = data.NextInline(rd, ino, off)
			if ino != 0 && data.LoadShare(rd).Free(ino) && data.LoadDelegations(rd).Of(rd, ino) == nil {
				movable, _ = data.Inode(rd, ino)
			}
			return nil
		})
		if err != nil || ino == 0 {
			return left, err
		}
		off = found.Extents[len(found.Extents)-1].End()
		if movable == nil {
			left += found.Bytes
			continue
		}
		if err := s.compact(ctx, r, &command.DataCompact{Ino: uint64(ino), InlineOnly: true}, found); err != nil {
			return left, err
		}
		s.wear(r.Group(), attr(movable), len(found.Extents)-found.Joints, &dcpb.DataLocation{Size: uint32(found.Bytes)})
	}
}
