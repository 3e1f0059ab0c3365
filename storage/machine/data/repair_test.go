package data

import (
	"bytes"
	"maps"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/storagetest"
)

// faulty is the machine of a version with a fault: the command "damage" does what *damage does.
type faulty struct{ damage *func(storage.Tx) }

func (f faulty) Apply(tx storage.Tx, body []byte) ([]byte, error) {
	if string(body) != "damage" {
		return Machine{}.Apply(tx, body)
	}
	(*f.damage)(tx)
	return nil, nil
}

// A patient has the files a/b/f, a/g and a/b/g2 (one file), and c.
type patient struct {
	user
	a, b, c, f, g file.Ino
	damage        *func(storage.Tx)
}

func newPatient(t interface{ Fatalf(string, ...any) }) *patient {
	p := &patient{user: user{newWorld(), t, 0}, damage: new(func(storage.Tx))}
	p.run = storagetest.New(faulty{p.damage})
	p.a = p.mk(file.Root, "a", file.Dir|0o755)
	p.b = p.mk(p.a, "b", file.Dir|0o755)
	p.c = p.mk(file.Root, "c", file.Dir|0o755)
	p.f = p.mk(p.b, "f", file.Regular|0o644)
	p.g = p.mk(p.a, "g", file.Regular|0o644)
	p.must(p.ln(p.g, p.b, "g2"))
	return p
}

func (p *patient) harm(fn func(storage.Tx)) {
	*p.damage = fn
	_, err := p.run.Apply([]byte("damage"))
	p.must(nil, err)
}

func (p *patient) drop(key []byte) { p.harm(func(tx storage.Tx) { tx.Delete(key) }) }

func (p *patient) name(dir file.Ino, name string, ino file.Ino, mode uint32) {
	p.harm(func(tx storage.Tx) {
		tx.Set(dentryKey(dir, []byte(name)), encode(&command.DataDentry{Ino: uint64(ino), Type: mode}))
	})
}

func (p *patient) change(ino file.Ino, fn func(*command.DataInode)) {
	p.harm(func(tx storage.Tx) {
		if in, ok := loadInode(tx, ino); ok {
			fn(in)
			tx.Set(inodeKey(ino), encode(in))
		}
	})
}

func (p *patient) check(part func(storage.Reader) []Finding) (found []Finding) {
	p.view(func(rd storage.Reader) { found = part(rd) })
	return found
}

func (p *patient) mend(found []Finding) {
	for _, f := range found {
		p.must(p.do(&command.DataCommand{Op: &command.DataCommand_Repair{Repair: f.Mend}}))
	}
}

// repair is one run of dcctl data check --repair.
func (p *patient) repair() (all []Finding) {
	for _, part := range []func(storage.Reader) []Finding{allEntries, allInodes, allReferences} {
		found := p.check(part)
		p.mend(found)
		all = append(all, found...)
	}
	return all
}

func TestRepairs(t *testing.T) {
	whole := []string{"a", "a/b", "a/b/f", "a/b/g2", "a/g", "c"}
	for name, tc := range map[string]struct {
		harm func(p *patient)
		want []string
	}{
		"a name of nothing":            {func(p *patient) { p.name(p.c, "x", 99, file.Dir) }, whole},
		"an entry of another type":     {func(p *patient) { p.name(p.b, "f", p.f, file.Dir) }, whole},
		"a directory's second name":    {func(p *patient) { p.name(p.c, "x", p.b, file.Dir) }, whole},
		"a name of the root":           {func(p *patient) { p.name(p.c, "x", file.Root, file.Dir) }, whole},
		"too many links":               {func(p *patient) { p.change(p.f, func(in *command.DataInode) { in.Nlink = 5 }) }, whole},
		"too few links":                {func(p *patient) { p.change(p.g, func(in *command.DataInode) { in.Nlink = 1 }) }, whole},
		"no links":                     {func(p *patient) { p.change(p.f, func(in *command.DataInode) { in.Nlink = 0 }) }, whole},
		"a directory's links":          {func(p *patient) { p.change(p.a, func(in *command.DataInode) { in.Nlink = 9 }) }, whole},
		"a directory without links":    {func(p *patient) { p.change(p.a, func(in *command.DataInode) { in.Nlink = 0 }) }, whole},
		"a wrong parent":               {func(p *patient) { p.change(p.a, func(in *command.DataInode) { in.Parent = uint64(p.b) }) }, whole},
		"a lost back link":             {func(p *patient) { p.drop(linkKey(p.g, p.b, []byte("g2"))) }, whole},
		"a lost directory":             {func(p *patient) { p.drop(inodeKey(p.b)) }, whole},
		"lost sums":                    {func(p *patient) { p.drop(usageKey()) }, whole},
		"a name that is not counted":   {func(p *patient) { p.name(p.c, "x", p.f, file.Regular) }, append(whole[:6:6], "c/x")},
		"a lost file":                  {func(p *patient) { p.drop(inodeKey(p.g)) }, []string{"a", "a/b", "a/b/f", "c"}},
		"one of two names is lost":     {func(p *patient) { p.drop(dentryKey(p.a, []byte("g"))) }, []string{"a", "a/b", "a/b/f", "a/b/g2", "c"}},
		"an orphan that is not queued": {func(p *patient) { p.must(p.removeTree(file.Root, "c")); p.drop(orphanKey(p.c)) }, whole[:5]},
		"the only name is lost, and the sums": {
			func(p *patient) { p.drop(dentryKey(p.b, []byte("f"))); p.drop(usageKey()) },
			[]string{"a", "a/b", "a/b/g2", "a/g", "c", "lost+found", "lost+found/f"},
		},
		"a loop": {
			func(p *patient) {
				p.drop(dentryKey(file.Root, []byte("a")))
				p.name(p.b, "a", p.a, file.Dir)
				p.change(p.a, func(in *command.DataInode) { in.Parent = uint64(p.b) })
				p.change(p.b, func(in *command.DataInode) { in.Nlink++ })
			},
			[]string{"c", "lost+found", "lost+found/a", "*/a/b", "*/a/b/f", "*/a/b/g2", "*/a/g"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			p := newPatient(t)
			tc.harm(p)
			found := p.repair()
			if len(found) == 0 {
				t.Fatal("nothing was found")
			}
			p.sound()
			p.wantPaths(tc.want...)
			p.mend(found) // as by a second check that ran beside the first
			p.sound()
			p.wantPaths(tc.want...)
		})
	}
}

func TestALateRepairDoesNotUndoWhatHappenedSince(t *testing.T) {
	p := newPatient(t)
	p.name(p.c, "x", 99, file.Regular)
	p.change(p.a, func(in *command.DataInode) { in.Nlink = 9 })
	p.drop(inodeKey(p.f))
	found := p.check(everything)
	p.repair()
	p.mk(p.c, "x", file.Regular)
	p.mk(p.a, "new", file.Dir)
	p.mk(p.a, "newer", file.Dir)
	before := p.walk()
	p.mend(found)
	p.sound()
	if diff := cmp.Diff(p.walk(), before); diff != "" {
		t.Error(diff)
	}
}

func TestRepairsEndWithEveryFileUnderTheRoot(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		p := newPatient(t)
		ino := rapid.SampledFrom([]file.Ino{file.Root, p.a, p.b, p.c, p.f, p.g, 99})
		for range rapid.IntRange(1, 6).Draw(t, "faults") {
			x, y := ino.Draw(t, "x"), ino.Draw(t, "y")
			switch rapid.IntRange(0, 3).Draw(t, "kind") {
			case 0:
				var keys [][]byte
				p.view(func(rd storage.Reader) {
					for k := range rd.Scan(prefix([]byte{0, 0})) {
						keys = append(keys, bytes.Clone(k))
					}
				})
				p.drop(rapid.SampledFrom(keys).Draw(t, "row"))
			case 1:
				p.name(x, anyName(t, "name"), y, rapid.SampledFrom([]uint32{file.Dir, file.Regular}).Draw(t, "type"))
			case 2:
				n := rapid.Uint32Range(0, 4).Draw(t, "links")
				p.change(x, func(in *command.DataInode) { in.Nlink = n })
			case 3:
				p.change(x, func(in *command.DataInode) { in.Parent = uint64(y) })
			}
		}
		had := p.live(false)
		for runs := 0; len(p.repair()) > 0; runs++ {
			if runs == 3 {
				t.Fatalf("still %v", p.check(everything))
			}
		}
		named := append(slices.Collect(maps.Values(p.walk())), file.Root)
		for _, ino := range append(had, p.live(false)...) {
			if !slices.Contains(named, ino) {
				t.Fatalf("%s has no path", ino)
			}
		}
	})
}
