package data

import (
	"fmt"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// A directory is a range of rows, so its size should not show: not in a lookup, a page, or a loan. On a real shard; ten million with DC_LONG=1.
func TestALargeDirectoryListsAndLooksUp(t *testing.T) {
	files := 20_000
	if os.Getenv("DC_LONG") != "" {
		files = 10_000_000
	}
	shard, err := storage.Open(t.TempDir(), New(), storage.Config{})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := shard.Close(); err != nil {
			t.Error(err)
		}
	}()
	name := func(i int) []byte { return fmt.Appendf(nil, "file-%08d", i) }
	timed := func(what string, n int, fn func(storage.Reader) error) {
		began := time.Now()
		if err := shard.View(fn); err != nil {
			t.Fatal(err)
		}
		t.Logf("%s: %v each", what, time.Since(began)/time.Duration(n))
	}
	began := time.Now()
	fill(t, shard, files, name)
	t.Logf("%d files made in %v", files, time.Since(began).Round(time.Second))

	const lookups = 10_000
	timed("lookups at random", lookups, func(rd storage.Reader) error {
		for range lookups {
			i := rand.N(files + files/10)
			if in, err := Lookup(rd, nil, file.Root, name(i)); i < files && (err != nil || string(in.Name) != string(name(i))) || i >= files && dc.KindOf(err) != dc.NotFound {
				return fmt.Errorf("%s is %v, %w", name(i), in, err)
			}
		}
		return nil
	})
	timed("entries listed with their attributes", files, func(rd storage.Reader) error {
		var after []byte
		for n := 0; ; {
			page, err := List(rd, file.Root, after, dc.MaxScanPage)
			if err != nil || len(page) == 0 && n != files {
				return fmt.Errorf("%d of %d are listed: %w", n, files, err)
			} else if len(page) == 0 {
				return nil
			}
			for _, e := range page {
				if string(e.Name) != string(name(n)) {
					return fmt.Errorf("entry %d is %s", n, e.Name)
				}
				n, after = n+1, e.Name
			}
		}
	})
	timed("what a loan of the directory reads", 1, func(rd storage.Reader) error {
		if rows := lentRows(rd, file.Root, [][]byte{name(files / 2)}); len(rows) != 3 {
			return fmt.Errorf("a loan has %d rows", len(rows))
		}
		return nil
	})
}

// fill makes files in the root, by entries of many commands, as a busy leader's are.
func fill(t testing.TB, shard *storage.Shard, files int, name func(int) []byte) {
	const batch = 1000
	for i := 0; i < files; i += batch {
		e := storage.Entry{Index: dc.Index(i/batch + 1), Term: 1, Clock: 1}
		for j := i; j < i+batch; j++ {
			op := &command.DataCommand_Make{Make: &command.DataMake{Parent: uint64(file.Root), Name: name(j), Mode: file.Regular | 0o644, Exclusive: true}}
			e.Commands = append(e.Commands, command.Encode(dc.RequestID{}, encode(&command.DataCommand{Version: Version, Now: 1, Op: op})))
		}
		for _, r := range shard.Apply([]storage.Entry{e})[0] {
			if r.Err != nil {
				t.Fatal(r.Err)
			}
		}
		if e.Index%500 == 0 {
			if err := shard.Checkpoint(); err != nil {
				t.Fatal(err)
			}
		}
	}
}
