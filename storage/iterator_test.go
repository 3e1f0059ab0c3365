package storage

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"

	"missingos/srv/dc"
)

// overwrite changes a file in place, as a process that has it mapped sees it.
func overwrite(t *testing.T, name string, at int, content []byte) {
	t.Helper()
	f, err := os.OpenFile(name, os.O_WRONLY, 0)
	must(t, err)
	_, err = f.WriteAt(content, int64(at))
	must(t, errors.Join(err, f.Close()))
}

// A probe is one lookup or scan, with the rows that it gives while the tables are intact.
type probe struct {
	name string
	read func(r reader, found func(key, value []byte))
	want []string
}

func (p probe) run(s *Shard) (rows []string, err error) {
	s.gen.damage.Store(nil) // each probe has to find the damage itself
	r := s.gen.reader(s.Applied())
	defer r.close()
	defer catchFault(&err)
	p.read(r, func(key, value []byte) { rows = append(rows, string(key)+"="+string(value[:min(len(value), 20)])) })
	return rows, nil
}

// probes look each row up, scan a few rows from it in both directions, and scan all rows.
func probes(t *testing.T, s *Shard, rows int) (all []probe) {
	scan := func(span Span) {
		all = append(all, probe{
			name: fmt.Sprintf("scan %s to %s, reverse %v", span.Start, span.End, span.Reverse),
			read: func(r reader, found func(key, value []byte)) {
				for key, value := range r.Scan(span) {
					found(key, value)
				}
			},
		})
	}
	for i := range rows {
		key := []byte(damageKey(i))
		all = append(all, probe{name: "get " + damageKey(i), read: func(r reader, found func(key, value []byte)) {
			value, _ := r.Get(key)
			found(key, value)
		}})
		scan(Span{Start: key, End: []byte(damageKey(i + 2))})
		scan(Span{Start: []byte(damageKey(max(i-2, 0))), End: append(key, 0), Reverse: true})
	}
	scan(Span{Start: []byte("k")})
	scan(Span{Start: []byte("k"), Reverse: true})
	for i := range all {
		var err error
		if all[i].want, err = all[i].run(s); err != nil || len(all[i].want) == 0 {
			t.Fatalf("%s of intact tables: %q, %v", all[i].name, all[i].want, err)
		}
	}
	return all
}

// probeDamage damages a table for a moment. Each probe must be right, or fail after nothing but right rows.
func probeDamage(t *testing.T, s *Shard, all []probe, name string, intact []byte, at int, damage []byte) {
	t.Helper()
	overwrite(t, name, at, damage)
	defer s.gen.damage.Store(nil)
	defer overwrite(t, name, at, intact[at:at+len(damage)])
	for _, p := range all {
		got, err := p.run(s)
		want := p.want
		if errors.Is(err, dc.Corrupt) {
			want = want[:min(len(got), len(want))]
		}
		if !slices.Equal(got, want) {
			t.Fatalf("%d bytes at %d of %s: %s gives %d rows, want %d: %.200q, %v",
				len(damage), at, name, p.name, len(got), len(p.want), strings.Join(got, " "), err)
		}
	}
}

func TestGarbageInAnOpenTableIsNeverServed(t *testing.T) {
	t.Parallel()
	s := mustOpen(t, twoTables(t), testConfig(t))
	defer mustClose(t, s)
	all := probes(t, s, damageRows)
	name := filesLike(t, s.gen.path, "*.sst")[1]
	content, err := os.ReadFile(name)
	must(t, err)
	dice, ends := rand.NewChaCha8([32]byte{}), blockEnds(content)
	for _, end := range ends {
		at := (end - 1) &^ 511
		sector := make([]byte, min(512, len(content)-at))
		probeDamage(t, s, all, name, content, at, sector)
		_, _ = dice.Read(sector)
		probeDamage(t, s, all, name, content, at, sector)
	}
	for bit := range 32 { // of the length of a block's checksum
		at := ends[1] - 4 + bit/8
		probeDamage(t, s, all, name, content, at, []byte{content[at] ^ 1<<(bit%8)})
	}
}

func TestAnUnreadableBlockIsNeverSkipped(t *testing.T) {
	t.Parallel()
	const rows = 12
	dir := t.TempDir()
	s := mustOpen(t, dir, testConfig(t))
	for round := range stepVersions + 4 { // scans seek over the versions of every other row
		var lines []string
		for i := 0; i < rows; i += 1 + min(round, 1) {
			lines = append(lines, fmt.Sprintf("set %s %d-%s", damageKey(i), round, strings.Repeat("v", 900)))
		}
		s.Apply([]Entry{entry(round+1, lines...)})
		must(t, s.writeRecent())
	}
	mustClose(t, s)
	s = mustOpen(t, dir, testConfig(t))
	defer mustClose(t, s)
	check := func(minTables int) {
		versions, tables := 0, s.gen.db.Tables()
		for _, info := range tables {
			versions += int(info.KeyCount)
		}
		if len(tables) < minTables || versions < rows/2*stepVersions {
			t.Fatalf("only %d tables with %d versions", len(tables), versions)
		}
		all := probes(t, s, rows)
		for _, name := range filesLike(t, s.gen.path, "*.sst") {
			content, err := os.ReadFile(name)
			must(t, err)
			for _, end := range blockEnds(content) {
				probeDamage(t, s, all, name, content, end-4, []byte{0x7f})
			}
		}
	}
	check(1) // in level 0
	must(t, s.gen.db.Close())
	var err error
	s.gen.db, err = openManaged(badgerOptions(s.gen.path, &s.cfg, false).WithBaseTableSize(32 * dc.KiB))
	must(t, err)
	must(t, s.gen.flatten(func() bool { return false }))
	check(3) // in one deeper level
}

func TestEveryUseOfAGarbageSectorReportsDamage(t *testing.T) {
	t.Parallel()
	source := twoTables(t)
	for use, meet := range map[string]func(*Shard) error{
		"read": func(s *Shard) error { return readRightOrFail(t, s, 2) },
		"command": func(s *Shard) error {
			err := s.Apply([]Entry{entry(4, "add "+damageKey(100)+" 1")})[0][0].Err
			if s.Applied() != 3 {
				t.Errorf("the command was applied: %v", err)
			}
			return err
		},
		"digest": func(s *Shard) error { _, err := s.Digest(t.Context(), 3); return err },
		"snapshot": func(s *Shard) error {
			h, err := s.Hold(0, 0)
			must(t, err)
			defer h.Release()
			return h.WriteSnapshot(t.Context(), Pull{}, io.Discard)
		},
	} {
		cfg, reports := replaceable(t)
		s := mustOpen(t, clone(t, source), cfg)
		s.Apply([]Entry{entry(3)})
		name := filesLike(t, s.gen.path, "*.sst")[1]
		content, err := os.ReadFile(name)
		must(t, err)
		ends := blockEnds(content)
		block, _ := slices.BinarySearch(ends, bytes.Index(content, []byte(damageValue(100, 2))))
		overwrite(t, name, ends[block]-512, bytes.Repeat([]byte{0x5a}, 512))
		if err := meet(s); err == nil || reports.Load() == 0 {
			t.Errorf("%s: %v, %d reports", use, err, reports.Load())
		}
		mustClose(t, s)
	}
}
