package waits

import (
	"context"
	"path"
	"sync"

	"golang.org/x/sync/errgroup"

	"missingos/fs/locktable"
	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/span"
	"missingos/srv/debug/waits/waitspb"
	"missingos/srv/proc"
	"missingos/srv/tree"
)

// parallelQueries is how many questions the leader of /dc/lock gets at once.
const parallelQueries = 32

// list asks the leaders who holds the locks, as the caller, and includes the holders' nodes. It learns no more than
// F_GETLK and the files .dc/locks would tell that caller.
func (s *search) list(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, tree.NodeTimeout)
	defer cancel()
	var named []synth.LockID
	for lock := range s.locks {
		if lock.Name != "" {
			named = append(named, lock)
		}
	}
	var files []file.ListedLock
	var asking sync.WaitGroup
	if len(named) < len(s.locks) && s.dataErr == nil {
		asking.Go(func() { files, s.dataErr = s.Data.Locks(ctx) })
	}
	s.listings = map[synth.LockID]listing{}
	if s.storeErr == nil {
		s.storeErr = s.listStore(ctx, named)
	}
	asking.Wait()
	s.addFileLocks(files)
}

func (s *search) listStore(ctx context.Context, locks []synth.LockID) error {
	holders := make([][]client.LockHold, len(locks))
	var queries errgroup.Group
	queries.SetLimit(parallelQueries)
	for i, lock := range locks {
		queries.Go(func() (err error) {
			holders[i], err = s.Locks.Holders(client.WithRowKey(ctx, lock.RowKey), lock.Name)
			return err
		})
	}
	err, queuesMatter := queries.Wait(), false
	for i, lock := range locks {
		l := listing{queued: map[id]bool{}}
		for _, h := range holders[i] {
			held := &waitspb.Lock{End: locktable.End, Exclusive: h.Exclusive}
			l.holds = append(l.holds, &hold{&waitspb.Hold{Lock: held, Locker: h.PID}, s.include(h.Node), h.Command})
			queuesMatter = queuesMatter || s.locks[lock] && !h.Exclusive && !dc.IsRowLock(lock.Name)
		}
		s.listings[lock] = l
	}
	if err != nil || !queuesMatter {
		return err
	}
	return s.listQueues(ctx)
}

// listQueues finds the shared requests that are behind an exclusive one.
func (s *search) listQueues(ctx context.Context) error {
	exclusive := map[string]bool{}
	for cursor := []byte(nil); ; {
		waiters, next, err := s.Locks.Holds(ctx, true, cursor)
		for _, w := range waiters {
			if w.Exclusive {
				exclusive[w.Path] = true
			} else if l, ok := s.listings[synth.LockID{Name: w.Path}]; ok && exclusive[w.Path] {
				l.queued[id{s.include(w.Node), w.PID}] = true
			}
		}
		if cursor = next; cursor == nil {
			return err
		}
	}
}

func (s *search) addFileLocks(all []file.ListedLock) {
	for _, f := range all {
		lock := synth.LockID{Ino: uint64(f.Ino), Flock: f.Flock}
		if _, wanted := s.locks[lock]; !wanted || f.Waiting {
			continue
		}
		l, held := s.listings[lock], &waitspb.Lock{Start: f.Start, End: f.End, Exclusive: f.Exclusive, Owner: f.Owner}
		l.holds = append(l.holds, &hold{Hold: &waitspb.Hold{Lock: held, Locker: f.PID}, node: s.include(f.Node)})
		if f.Path != "" {
			l.path = proc.Escape(path.Join(span.Root, "data", f.Path))
		}
		s.listings[lock] = l
	}
}
