// Command shard measures a real shard with the rows of 20 million files, and with a tenth of that.
//
// It imports the rows into tables of 4 MiB, which release 0.13 also had, and transfers them to a second shard. That one
// is opened, compared, and read while writes begin and pause. The full size needs 25 GB in $TMPDIR.
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

const (
	// targetBytes are the tables of a node with 200 million files, half of which lie in their inodes.
	targetBytes = 450e9
	// pause is longer than an idle shard keeps its compactors.
	pause          = 25 * time.Second
	createsInEntry = 100
)

func main() {
	scale := flag.Float64("scale", 1, "multiply both sizes by this")
	inline := flag.Int("inline", 5, "percentage of the files that have 4 KiB and lie in their inodes")
	flag.Parse()
	for _, files := range []float64{2e6, 2e7} {
		measure(context.Background(), max(int(files**scale), 1000), *inline)
	}
}

func measure(ctx context.Context, files, inlinePercent int) {
	dir := must(os.MkdirTemp("", "bench-shard"))
	defer os.RemoveAll(dir)
	first, second := filepath.Join(dir, "first"), filepath.Join(dir, "second")
	check(storage.Import(ctx, first, storage.Mark{Index: 1, Term: 1}, 1, fileRows(files, inlinePercent)))
	fmt.Printf("a shard with %d files, in tables of 4 MiB\n", files)
	s := openCold(first, files)
	size := float64(s.Stats().DiskBytes) / dc.MiB
	report("tables", "%.0f MiB", size, "")
	began := time.Now()
	transfer(ctx, s, second)
	report("transfer and install, unthrottled", "%.0f MiB/s", size/time.Since(began).Seconds(), "")
	check(s.Close())
	check(os.RemoveAll(first))

	fmt.Println("its new replica")
	s = openCold(second, files)
	apply(s, nil)
	began = time.Now()
	must(s.Digest(ctx, s.Applied()))
	report("comparison, at a quarter of a core", "%.0f MiB/s", size/time.Since(began).Seconds(), "")

	reading, stop := context.WithCancel(ctx)
	defer stop()
	slowest := watchReads(reading, s, files)
	create(s, min(files/4, 500_000))
	if s.Stats().Large() {
		time.Sleep(pause)
	}
	stop()
	report("slowest read as writes begin and end", "%.1f ms", 1000*(<-slowest).Seconds(), "100 ms")
	check(s.Close())
}

func open(dir string) *storage.Shard { return must(storage.Open(dir, data.New(), storage.Config{})) }

// openCold times the opening of a shard that is not in the page cache, up to the answer to its first read.
func openCold(dir string, files int) *storage.Shard {
	for _, name := range must(filepath.Glob(filepath.Join(dir, "*", "*.sst"))) {
		f := must(os.Open(name))
		check(unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
		check(f.Close())
	}
	before, began := mappings(), time.Now()
	s := open(dir)
	lookUp(s, files-1)
	took, mapped := time.Since(began).Seconds(), mappings()-before
	report("open and serve", "%.2f s", took, "")
	report("mappings", "%.0f", mapped, "")
	if st := s.Stats(); st.Large() { // a smaller one is opened in another way
		factor := targetBytes / float64(st.DiskBytes)
		report("open and serve, scaled to 450 GB", "%.0f s", took*factor, "60 s")
		report("mappings, scaled to 450 GB", "%.0f", mapped*factor, "65530")
	}
	return s
}

func mappings() float64 {
	return float64(strings.Count(string(must(os.ReadFile("/proc/self/maps"))), "\n"))
}

func transfer(ctx context.Context, from *storage.Shard, dir string) {
	to, held := open(dir), must(from.Hold(0, 0))
	defer held.Release()
	check(to.Restore(ctx, held.Index, func(ctx context.Context, p storage.Pull) (io.ReadCloser, error) {
		r, w := io.Pipe()
		go func() { w.CloseWithError(held.WriteSnapshot(ctx, p, w)) }()
		return r, nil
	}))
	check(to.Close())
}

func lookUp(s *storage.Shard, i int) {
	check(s.View(func(r storage.Reader) error {
		_, err := data.Lookup(r, nil, file.Root, fileName(i))
		return err
	}))
}

// watchReads looks up a file every millisecond until ctx ends, and then sends the longest time that this took.
func watchReads(ctx context.Context, s *storage.Shard, files int) <-chan time.Duration {
	result := make(chan time.Duration, 1)
	go func() {
		var slowest time.Duration
		for retry.Sleep(ctx, time.Millisecond) {
			began := time.Now()
			lookUp(s, rand.N(files))
			slowest = max(slowest, time.Since(began))
		}
		result <- slowest
	}()
	return result
}

func create(s *storage.Shard, files int) {
	var commands [][]byte
	for i := range files {
		c := &command.DataCommand{Version: data.Version, Now: 1, Op: &command.DataCommand_Make{Make: &command.DataMake{
			Parent: uint64(file.Root), Name: append(fileName(i), '+'), Mode: file.Regular | 0o644, Exclusive: true,
		}}}
		commands = append(commands, command.Encode(dc.RequestID{}, must(c.MarshalVT())))
		if len(commands) == createsInEntry {
			apply(s, commands)
			commands = nil
		}
	}
}

func apply(s *storage.Shard, commands [][]byte) {
	for _, r := range s.Apply([]storage.Entry{{Index: s.Applied() + 1, Term: 1, Clock: 1, Commands: commands}})[0] {
		check(r.Err)
	}
}

func report(what, format string, value float64, aim string) {
	if aim != "" {
		aim = "  aim: " + aim
	}
	fmt.Printf("  %-38s %12s%s\n", what, fmt.Sprintf(format, value), aim)
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
