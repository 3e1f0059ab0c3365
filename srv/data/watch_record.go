package data

import (
	"context"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

const (
	changeLogIdle = 30 * time.Second // a log that nobody has asked for so long is given up
	maxWatchDepth = 2048             // directories above a change; no path that the kernel takes has more
)

// A lineageFinder asks whichever group has a directory for [Service.Lineage]. client.Data is one.
type lineageFinder interface {
	Lineage(ctx context.Context, dir file.Ino) ([][]byte, error)
}

// Lineage tells another group's leader where a directory lies.
func (s *Service) Lineage(ctx context.Context, q *dcpb.DataStatRequest) (*dcpb.DataAncestorsReply, error) {
	r, _, err := s.admitTo(dc.VerbAdmin, "watch", q.Header)
	if err != nil {
		return nil, err
	}
	out, dir := &dcpb.DataAncestorsReply{}, file.Ino(q.Ino)
	return out, r.View(ctx, func(rd storage.Reader) error {
		if !data.LoadShare(rd).Owns(dir) {
			return data.NotFree(dir)
		}
		for _, in := range data.Lineage(rd, dir) {
			out.Inodes = append(out.Inodes, command.Append(nil, in))
		}
		return nil
	})
}

// tendChanges keeps the log of changes whenever it is asked for, until ctx ends.
func (s *Service) tendChanges(ctx context.Context, r replica.Replica, l *changeLog) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.work:
			if !l.stopIfUnused() {
				s.report(ctx, r, "record changes for watchers", s.recordChanges(ctx, r, l))
			}
		}
	}
}

func (s *Service) recordChanges(ctx context.Context, r replica.Replica, l *changeLog) error {
	s.watched.Add(1)
	defer s.watched.Add(-1)
	// A command that is being applied now is neither recorded nor visible yet. An empty one waits for it.
	barrier, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	op := &command.DataCommand_Forget{Forget: &command.DataForget{}}
	if _, err := propose(barrier, r, r.NewID(), &command.DataCommand{Version: data.FirstVersion, Op: op}); err != nil {
		return err
	}
	l.start()
	tick := time.NewTicker(changeLogIdle / 4)
	defer tick.Stop()
	for !l.stopIfUnused() {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		case <-l.work:
			page, at := l.unready()
			if page, ok := s.completeChanges(ctx, r, page); ok {
				l.publish(at, page)
			}
		}
	}
	return nil
}

// completeChanges returns the first changes of page with whole paths, as far as those can be found. It waits until no
// node has a lease from before them, so that whoever hears of a change can see it. ok is false if the term has ended.
func (s *Service) completeChanges(
	ctx context.Context, r replica.Replica, page []*loggedChange,
) (done []*loggedChange, ok bool) {
	finding, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	found, size := map[file.Ino][]*command.DataInode{}, 0
	var inos []file.Ino
	for _, recorded := range page {
		c := *recorded
		for _, p := range []*data.ChangePath{&c.At, &c.From} {
			if s.completePath(finding, p, found); len(p.Dirs) > 0 {
				inos = append(inos, p.Dirs[0].Ino)
			}
		}
		done, inos = append(done, &c), append(inos, c.Ino)
		if size += c.sizeBytes(); size > file.ChangeLogBytes/4 {
			break
		}
	}
	leases := s.leases(r.Group())
	return done, leases.Settle(ctx, inos...) == nil && leases.Lasts() == nil
}

// completePath leaves p.Above set if a directory is gone or its group does not answer. found has the earlier answers.
func (s *Service) completePath(ctx context.Context, p *data.ChangePath, found map[file.Ino][]*command.DataInode) {
	for p.Dirs = slices.Clip(p.Dirs); p.Above != 0 && len(p.Dirs) < maxWatchDepth; {
		dirs, asked := found[p.Above]
		if finder, ok := s.cfg.Groups.(lineageFinder); ok && !asked {
			rows, _ := finder.Lineage(ctx, p.Above)
			dirs, _ = decodeAncestors(p.Above, rows)
			found[p.Above] = dirs
		}
		if len(dirs) == 0 {
			return
		}
		p.Extend(dirs)
	}
}
