package auth

import (
	"slices"
	"testing"
	"testing/synctest"

	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/machine/meta"
)

// forgetful is the machine of meta, with a command that drops the index of members as a restore by 0.15 does.
type forgetful struct{ storage.Machine }

const forgetMembers = "forget"

func (m forgetful) Apply(tx storage.Tx, body []byte) ([]byte, error) {
	if string(body) != forgetMembers {
		return m.Machine.Apply(tx, body)
	}
	var keys [][]byte
	for key := range tx.Scan(storage.Span{Start: []byte("m"), End: []byte("n")}) {
		keys = append(keys, slices.Clone(key))
	}
	for _, key := range keys {
		tx.Delete(key)
	}
	return nil, nil
}

func TestANewLeaderGivesMembersTheGIDsThatARestoreHasDropped(t *testing.T) {
	inWorld(t, func(w *world) {
		w.login(adaUID, "ada")
		w.must(w.change("groups/a ada"), w.change("ctl gid a 5000"))
		w.must(w.change("groups/b root\nada"), w.change("ctl gid b 5001"))
		_, err := w.memory.Propose(w.Context(), w.memory.NewID(), []byte(forgetMembers))
		w.must(err)
		if gids, _ := w.index(w.memory); len(gids) > 0 {
			w.Fatalf("ada still has the gids %d", gids)
		}

		w.elect()
		w.beat()
		want := []uint32{5000, 5001}
		gids, version := w.index(w.memory)
		if p := w.caller(adaUID); !slices.Equal(gids, want) || !slices.Equal(p.Groups, want) {
			w.Errorf("ada has the gids %d, and her login %d; want %d", gids, p.Groups, want)
		}
		w.elect()
		if _, now := w.index(w.memory); now != version {
			w.Error("a leader has changed groups that were whole")
		}
	})
}

func (w *world) elect() {
	w.memory.Resign()
	w.memory.Lead()
	synctest.Wait()
}

func (w *world) index(r replica.Replica) (adasGIDs []uint32, version uint64) {
	w.must(r.Local(func(r storage.Reader) error {
		adasGIDs, version = meta.GroupGIDs(r, "ada"), meta.Auth(r).Version
		return nil
	}))
	return adasGIDs, version
}
