package data

import (
	"errors"
	"math"
	"testing"

	"pgregory.net/rapid"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

func (u user) setQuota(dir file.Ino, sizeBytes, files int64) (*command.DataResult, error) {
	limits := StoredSettings(file.Settings{QuotaBytes: sizeBytes, QuotaFiles: files})
	c := &command.DataConfigure{Ino: uint64(dir), Settings: limits}
	return u.try(&command.DataCommand{Op: &command.DataCommand_Configure{Configure: c}})
}

func (u user) appendInline(ino file.Ino, n int) (*command.DataResult, error) {
	c := &command.DataAppend{Ino: uint64(ino), Inline: make([]byte, n)}
	return u.try(&command.DataCommand{Op: &command.DataCommand_Append{Append: c}})
}

// recountStep takes one step of the walk, as the leader does; false if there is none.
func (u user) recountStep() bool {
	var queued []file.Ino
	if u.view(func(rd storage.Reader) { queued = Relayouts(rd, 0, 1) }); len(queued) > 0 {
		c := &command.DataRelayout{Ino: uint64(queued[0])}
		u.must(u.do(&command.DataCommand{Op: &command.DataCommand_Relayout{Relayout: c}}))
	}
	return len(queued) > 0
}

func (u user) counted(dir file.Ino) (sum file.Tally, complete bool) {
	complete = true
	u.view(func(rd storage.Reader) {
		for _, c := range QuotaCounts(rd, dir) {
			sum.Add(file.Tally{Files: c.Files, Dirs: c.Dirs, Bytes: c.Bytes, Size: ApparentBytes(c)})
			complete = complete && c.Recounting == 0 && c.Removing == 0
		}
	})
	return sum, complete
}

// du is the model: each inode that has a name below dir counts once.
func (u user) du(dir file.Ino, seen map[uint64]bool) (sum file.Tally) {
	for _, e := range u.entries(dir) {
		if seen[e.Ino] {
			continue
		}
		seen[e.Ino] = true
		in := u.inode(file.Ino(e.Ino))
		if sum.Add(file.Tally{Files: 1, Bytes: in.Allocated, Size: in.Size}); isDir(in) {
			sum.Dirs++
			sum.Add(u.du(inoOf(in), seen))
		}
	}
	return sum
}

// wantCounts compares each count that says that it is complete with the model. With all, each must be complete.
func (u user) wantCounts(all bool) {
	for all && (u.step() || u.recountStep()) {
	}
	for _, dir := range u.live(true) {
		var want file.Tally
		if hasQuota(u.inode(dir).Settings) {
			want = u.du(dir, map[uint64]bool{})
		}
		if got, complete := u.counted(dir); complete && got != want || all && !complete {
			u.t.Fatalf("%s counts %+v (complete: %t), want %+v", dir, got, complete, want)
		}
	}
	u.sound()
}

func TestQuotaCountsEqualAModelInRandomHistories(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		u := newPatient(t).user
		discards := rapid.SampledFrom([]*command.DataDiscard{nil, u.rootTrash()})
		names := rapid.SampledFrom([]string{"a", "b", "g"})
		for range 40 {
			dirs, ino := rapid.SampledFrom(u.live(true)), rapid.SampledFrom(u.live(false)).Draw(t, "inode")
			dir, name := dirs.Draw(t, "dir"), names.Draw(t, "name")
			switch rapid.IntRange(0, 13).Draw(t, "step") {
			case 0, 1:
				_, _ = u.setQuota(dir, rapid.SampledFrom([]int64{1, 1, file.None}).Draw(t, "limit"), 0)
			case 2:
				_, _ = u.create(dir, name, file.Dir|0o755)
			case 3:
				_, _ = u.create(dir, name, file.Regular|0o644)
			case 4, 5:
				_, _ = u.ln(ino, dir, name)
			case 6:
				_, _ = u.appendInline(ino, 7)
			case 7:
				c := &command.DataSetAttr{Ino: uint64(ino), Size: new(rapid.Int64Range(0, 1<<40).Draw(t, "size"))}
				_, _ = u.try(&command.DataCommand{Op: &command.DataCommand_SetAttr{SetAttr: c}})
			case 8:
				_, _ = u.discard(discards.Draw(t, "trash"), dir, name)
			case 9, 10:
				_ = u.recountStep() || u.step()
			default:
				from := u.inode(ino)
				op := &command.DataCommand_Rename{Rename: &command.DataRename{
					Parent: from.Parent, Name: from.Name, NewParent: uint64(dir), NewName: []byte(name),
					Flags: rapid.Uint32Range(0, RenameExchange).Draw(t, "flags"),
				}}
				_, _ = u.try(&command.DataCommand{Discard: discards.Draw(t, "trash"), Op: op})
			}
			u.wantCounts(false)
		}
		u.wantCounts(true)
	})
}

func TestQuotaCountsANameThatMovesBehindTheWalk(t *testing.T) {
	p := newPatient(t)
	p.fill(p.a, 2*relayoutNames)
	p.must(p.setQuota(p.a, 1, 0))
	p.recountStep()
	p.must(p.mv(p.a, "b", p.a, "+b"))
	p.must(p.mv(p.a, "0000", p.c, "out"))
	p.wantCounts(true)
}

func TestQuotaCountsOnlyTheGrowthOfAnUnlinkedFile(t *testing.T) {
	p := newPatient(t)
	p.must(p.setQuota(p.c, 1, 0))
	f := p.mk(p.c, "f", file.Regular)
	p.must(p.appendInline(f, 100))
	p.must(p.removeTree(p.c, "f"))
	p.must(p.appendInline(f, 7))
	if got, _ := p.counted(p.c); got != (file.Tally{Bytes: 7}) {
		t.Errorf("it counts %+v", got)
	}
	purge := &command.DataPurge{Inos: []uint64{uint64(f)}}
	p.must(p.do(&command.DataCommand{Op: &command.DataCommand_Purge{Purge: purge}}))
	p.wantCounts(true)
}

func TestQuotaOfRootBindsTheOwner(t *testing.T) {
	u := user{newWorld(), t, ada}
	home := u.mk(file.Root, "home", file.Dir|0o755)
	u.must(u.as(0).setQuota(home, 100, 0))
	u.must(u.setQuota(home, 100, 5))
	for _, limit := range []int64{file.None, 99, 101} {
		if _, err := u.setQuota(home, limit, 0); !errors.Is(err, dc.NotOwner) {
			t.Errorf("a limit of %d: %v", limit, err)
		}
	}
	u.must(u.setQuota(home, 0, file.None))
	u.must(u.as(0).setQuota(home, file.None, 0))
	u.must(u.setQuota(home, 200, 0))
}

func TestQuotaLimits(t *testing.T) {
	u, dir := user{newWorld(), t, 0}, file.Root
	for range file.MaxNestedQuotas {
		u.must(u.setQuota(dir, 1, 0))
		dir = u.mk(dir, "d", file.Dir|0o755)
	}
	if _, err := u.setQuota(dir, 1, 0); !errors.Is(err, dc.Invalid) {
		t.Errorf("one quota too many: %v", err)
	}
	u.wantCounts(true)
	if got := ApparentBytes(&command.DataQuotaCount{SizeHigh: 1 << 33}); got != math.MaxInt64 {
		t.Errorf("2^65 bytes are shown as %d", got)
	}
}

func TestQuotaDamageIsFoundAndRepaired(t *testing.T) {
	forget := func(in *command.DataInode) { in.Quotas = nil }
	for name, damage := range map[string]func(*patient){
		"count":     func(p *patient) { p.drop(quotaKey(uint64(p.a), 0)) },
		"file":      func(p *patient) { p.change(p.f, forget) },
		"hard link": func(p *patient) { p.change(p.g, forget) },
		"directory": func(p *patient) { p.change(p.b, forget) },
		"entry":     func(p *patient) { p.name(p.b, "g2", p.g, file.Regular) },
	} {
		t.Run(name, func(t *testing.T) {
			p := newPatient(t)
			p.must(p.setQuota(p.a, 1, 0))
			p.wantCounts(true)
			if damage(p); len(p.repair()) == 0 {
				t.Error("the check finds nothing")
			}
			p.wantCounts(true)
		})
	}
}
