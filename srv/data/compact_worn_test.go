package data

import (
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage/machine/data"
)

func TestWhenAFileIsDueForAPass(t *testing.T) {
	for name, c := range map[string]struct {
		commits, pieces int
		bytes, grows    int64
		due             bool
	}{
		"few small overwrites":  {worthJoints - 1, 1, 4096, 0, false},
		"many small overwrites": {worthJoints, 1, 4096, 0, true},
		"many small appends":    {worthJoints, 1, 4096, 4096, true},
		"large appends":         {50, 2, 8 * dc.MiB, 8 * dc.MiB, false},
		"large overwrites":      {5, 2, 8 * dc.MiB, 0, true},
		"large holes":           {5, 1, 0, -8 * dc.MiB, true},
	} {
		var w wornFiles
		w.init()
		for i := range int64(c.commits) {
			w.note(7, c.pieces, c.bytes, 100*dc.MiB+i*c.grows)
		}
		if got := len(w.queue) > 0; got != c.due {
			t.Errorf("%s: due is %v", name, got)
		}
	}
}

func TestWhenAFileIsBusy(t *testing.T) {
	for name, c := range map[string]struct {
		size, grows int64
		busy        bool
	}{
		"overwrites":             {256 * dc.MiB, 0, true},
		"the same in a huge one": {16_000 * dc.GiB, 0, false},
		"appends":                {256 * dc.MiB, dc.MiB, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			var w wornFiles
			w.init()
			for i := range int64(60) {
				time.Sleep(time.Second)
				w.note(7, 256, dc.MiB, c.size+i*c.grows)
			}
			if p, _ := w.next(t.Context()); p.busy != c.busy {
				t.Errorf("%s: busy is %v", name, p.busy)
			}
		})
	}
}

func TestAWriterIsAheadUntilItsPassEnds(t *testing.T) {
	var w wornFiles
	w.init()
	for n := 0; !w.isAhead(7); n++ {
		if w.note(7, 2, 8*dc.MiB, 16*dc.MiB); n > 2*aheadBytes/(8*dc.MiB) {
			t.Fatal("it never gets ahead")
		}
	}
	p, _ := w.next(t.Context())
	if !w.turned(p) {
		t.Error("there is no hurry")
	}
	p, _ = w.next(t.Context())
	if p.done = true; w.turned(p) || w.isAhead(7) || len(w.queue) != 1 {
		t.Errorf("after the pass: ahead %v, %d passes are due", w.ahead, len(w.queue))
	}
}

func TestOfManyWornFilesThoseThatAreDueStay(t *testing.T) {
	var w wornFiles
	w.init()
	w.note(1, worthJoints, 1, 2)
	for ino := range file.Ino(3 * maxWorn) {
		w.note(ino+2, 1, 1, 2)
	}
	if len(w.files) > maxWorn || w.files[1] == nil {
		t.Errorf("%d files, the due one is %v", len(w.files), w.files[1])
	}
}

func TestAPausedPassGoesOnWhenItsCopyIsPaidFor(t *testing.T) {
	var w wornFiles
	w.init()
	w.note(7, worthJoints, dc.MiB, 16*dc.MiB)
	for i := range int64(2 * aheadBytes / dc.MaxBlockBytes) {
		p, _ := w.next(t.Context())
		if p.at != i || p.inDebt || w.isAhead(7) {
			t.Fatalf("turn %d: %+v, ahead %v", i, p, w.isAhead(7))
		}
		p.at, p.spentBytes, p.paused = i+1, dc.MaxBlockBytes, true
		w.turned(p)
		for want := range 2 {
			if w.note(7, 1, dc.MaxBlockBytes/2, 16*dc.MiB); len(w.queue) != want {
				t.Fatalf("turn %d: %d passes are due, want %d", i, len(w.queue), want)
			}
		}
	}
}

func TestANewLeaderCopiesNeglectedStretchesWithoutCredit(t *testing.T) {
	for s, want := range map[*data.Stretch]bool{
		{Bytes: dc.MiB, Dead: dc.MiB, Joints: 255}: false,
		{Bytes: dc.MiB, Dead: 3 * dc.MiB}:          true,
		{Bytes: 100_000, Joints: 1000}:             true,
	} {
		p := pass{first: true, inDebt: true}
		if got := p.decide(*s, true); got != want || p.paused {
			t.Errorf("%+v: copied %v, paused %v", *s, got, p.paused)
		}
	}
}
