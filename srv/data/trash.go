package data

import (
	"bytes"
	"cmp"
	"context"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

const (
	trashEvery    = 500 * time.Millisecond
	trashRest     = 20     // after a look at the trashes, the pause is at least so many times as long as it took
	trashPage     = 16_384 // entries that one look finds
	expiresAtOnce = 16
	never         = math.MaxInt64
)

// trashState is what the requests of a term share with its trashKeeper. Times are Unix nanoseconds.
type trashState struct {
	wanted  atomic.Int64 // when a writer last found the disks full
	emptied atomic.Int64 // when entries were last deleted to make room
	// futile is term.applied as of the last look that found no entry whose deletion would make room.
	futile atomic.Uint64
}

// A trashKeeper empties the trashes of a group for one term.
type trashKeeper struct {
	s *Service
	r replica.Replica
	t *term

	// oldest has, for each trash, a time that none of its entries is older than. It spares reading them.
	oldest map[file.Ino]int64
	due    int64 // when the next entry may expire; never if there is none
	round  trashRound
	survey trashSurvey
}

// tendTrash reads nothing while no command is applied and no entry is due.
func (s *Service) tendTrash(ctx context.Context, r replica.Replica, t *term) {
	k := &trashKeeper{s: s, r: r, t: t}
	var seen uint64
	var restUntil time.Time
	for retry.Sleep(ctx, trashEvery) {
		if at, now := t.applied.Load(), time.Now(); now.After(restUntil) && (at != seen || now.UnixNano() >= k.due) {
			var expired []*command.DataExpire
			err := r.Local(func(rd storage.Reader) error { expired = k.findExpired(rd, now.UnixNano()); return nil })
			seen, restUntil = at, now.Add(trashRest*time.Since(now))
			s.report(ctx, r, "empty the trash", cmp.Or(err, k.expire(ctx, expired)))
		}
		s.report(ctx, r, "find the trashes", k.surveyTrashes(ctx))
		var err error
		if k.due != never {
			err = k.makeRoom(ctx)
		}
		s.report(ctx, r, "empty the trash early", err)
	}
}

// findExpired returns the oldest entries that are due, and sets k.due.
func (k *trashKeeper) findExpired(rd storage.Reader, now int64) []*command.DataExpire {
	var found oldestEntries
	before := k.oldest
	k.oldest, k.due = map[file.Ino]int64{}, never
	for _, ino := range data.Trashes(rd) {
		trash, err := data.Inode(rd, ino)
		if err != nil {
			continue
		}
		if data.Abandoned(trash) {
			if k.due = now; found.scan(rd, ino, nil, never) == never {
				found = append(found, &command.DataExpire{Trash: trash.Ino})
			}
			continue
		}
		kept := trash.TrashAgeNs + int64(file.TrashWindow(time.Duration(trash.TrashAgeNs)))
		oldest := before[ino]
		if oldest+kept <= now {
			oldest = found.scan(rd, ino, nil, now-kept)
		}
		if oldest != never {
			k.oldest[ino] = min(oldest, now)
			k.due = min(k.due, k.oldest[ino]+kept)
		}
	}
	return found.sorted()
}

// oldestEntries collects the trashPage oldest entries of some trashes.
type oldestEntries []*command.DataExpire

// scan adds the entries of a trash that come after another, if that is not nil, and were removed up to a time. It
// returns the time of the oldest of all, or never.
func (all *oldestEntries) scan(
	rd storage.Reader, trash file.Ino, after *command.DataExpire, upTo int64,
) (oldest int64) {
	oldest = never
	for name, e := range data.Entries(rd, trash, "") {
		if oldest = min(oldest, e.Removed); e.Removed > upTo || e.Removed < after.GetRemoved() {
			continue
		}
		c := &command.DataExpire{Trash: uint64(trash), Name: []byte(name), Ino: e.Ino, Removed: e.Removed}
		if after != nil && compareEntries(c, after) <= 0 {
			continue
		}
		if *all = append(*all, c); len(*all) >= 2*trashPage {
			*all = all.sorted()
		}
	}
	return oldest
}

// compareEntries orders entries by age.
func compareEntries(a, b *command.DataExpire) int {
	return cmp.Or(cmp.Compare(a.Removed, b.Removed), cmp.Compare(a.Trash, b.Trash), bytes.Compare(a.Name, b.Name))
}

func (all oldestEntries) sorted() []*command.DataExpire {
	slices.SortFunc(all, compareEntries)
	return all[:min(len(all), trashPage)]
}

// expire deletes entries. After a failure it leaves out those in the same group, which may have no leader.
func (k *trashKeeper) expire(ctx context.Context, entries []*command.DataExpire) error {
	if len(entries) == 0 {
		return nil
	}
	var failed [file.MaxGroups]atomic.Bool
	var all errgroup.Group
	all.SetLimit(expiresAtOnce)
	for _, e := range entries {
		failed := &failed[k.s.groupOf(file.Ino(e.Ino))]
		if failed.Load() {
			continue
		}
		all.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, askTimeout)
			defer cancel()
			c := &command.DataCommand{
				Version: data.WritebackVersion, Now: time.Now().UnixNano(), Op: &command.DataCommand_Expire{Expire: e},
			}
			_, err := k.s.across(ctx, k.r, nil, c, k.r.NewID())
			failed.CompareAndSwap(false, err != nil)
			return err
		})
	}
	return all.Wait()
}
