package turns

import (
	"testing"

	"missingos/fs/datafs/internal/dbindex"
)

func dataFile(magicAt int, version uint32) (h dbindex.Header) {
	native.PutUint32(h[magicAt:], 0xbeefc0de)
	native.PutUint32(h[magicAt+4:], version)
	return h
}

func sqliteIndex(version uint32) (h dbindex.Header) {
	native.PutUint32(h[:], version)
	h[12] = 1
	return h
}

func TestOnlyProvedLayoutsJoinOthers(t *testing.T) {
	lmdb := func(data dbindex.Header, first bool) Candidate {
		return Candidate{Engine: dbindex.LMDB, Index: lmdbIndex(), Data: data, First: first}
	}
	musl := lmdb(dataFile(16, 1), false)
	clear(musl.Index[8:])
	for name, tt := range map[string]struct {
		Candidate
		besideSharing Admission
	}{
		"LMDB":                         {lmdb(dataFile(16, 1), false), Admit},
		"LMDB, not published yet":      {lmdb(dbindex.Header{}, false), Admit},
		"LMDB without a data file":     {lmdb(dbindex.Header{}, true), Refuse},
		"LMDB with longer headers":     {lmdb(dataFile(24, 2), false), Refuse},
		"LMDB of another data version": {lmdb(dataFile(16, 2), false), Refuse},
		"LMDB with other mutexes":      {musl, Refuse},
		"SQLite":                       {Candidate{Engine: dbindex.SQLite, Index: sqliteIndex(3007000)}, Admit},
		"SQLite, not published yet":    {Candidate{Engine: dbindex.SQLite}, Admit},
		"SQLite of another version":    {Candidate{Engine: dbindex.SQLite, Index: sqliteIndex(3021000)}, Wait},
		"SQLite, isolated":             {Candidate{Engine: dbindex.SQLite, Isolated: true}, Wait},
	} {
		if got := tt.Meets(Sharing, false); got != tt.besideSharing {
			t.Errorf("%s: %v beside members that take turns, want %v", name, got, tt.besideSharing)
		}
		if tt.Meets(NoOthers, false) != Admit || tt.Meets(Unknown, false) != Wait || tt.Meets(Alone, true) != Refuse {
			t.Errorf("%s: it is not admitted alone, or is beside a user that cannot share", name)
		}
	}
}

func TestAnOpaqueIndexIsNeverChanged(t *testing.T) {
	m, header := New(dbindex.LMDB, State{Opaque: true}), lmdbIndex()
	native.PutUint32(header[writerAt:], writerThread)
	plan := m.Prepare(Found{Header: header, Writable: true})
	_, write := plan.Header(7)
	if write || plan.NeedsCommit || plan.Obstacle != None || m.HeldElsewhere(&header) != 0 || m.Complete(&header) {
		t.Errorf("the plan is %+v", plan)
	}
}

func TestOnlyANewcomerIsRefusedALayoutThatTurnsOutToBeForeign(t *testing.T) {
	first, newcomer := New(dbindex.SQLite, State{}), New(dbindex.SQLite, State{})
	newcomer.Joined()
	found := Found{Header: sqliteIndex(3021000), Writable: true}
	if a, b := first.Prepare(found).Obstacle, newcomer.Prepare(found).Obstacle; a != None || b != Foreign {
		t.Errorf("the obstacles are %v for the first and %v for the newcomer", a, b)
	}
}

func TestAReaderIsShownARepairedIndexAndMarksNothing(t *testing.T) {
	m, header := New(dbindex.SQLite, State{}), sqliteIndex(3007000)
	m.Locked()
	m.Through(false)
	plan := m.Prepare(Found{Header: header})
	m.Begin(plan)
	shown := header
	m.Show(0, shown[:])
	if _, write := plan.Header(0); write || shown == header || m.Complete(&header) {
		t.Errorf("it writes: %t; it is shown %x", write, shown)
	}
}
