package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"missingos/scheduler/driver/shim"
)

var wordsMB = flag.Int("mapreduce-mb", 1000, "the larger input of the section mapreduce, in MB; the other is a tenth")

const wordMapper = `tr -cs A-Za-z '\n'`

// localWordCounts read the file $1 with the mapper $2. The first does what the job says. The second is tuned by hand:
// it counts each block before the merge.
var localWordCounts = [][2]string{
	{"parallel, sort -m", `parallel --pipepart -a "$1" --block 64M --files "$2 | sort" > "$1.runs" &&
		xargs sort -m < "$1.runs" | uniq -c && xargs rm < "$1.runs"`},
	{"parallel, counts added", `parallel --pipepart -a "$1" --block 64M "$2 | sort | uniq -c" |
		awk '{ n[$2] += $1 } END { for (w in n) printf "%7d %s\n", n[w], w }' | sort -k2`},
}

// wordCounts compares `dcctl map` with GNU parallel on a local file, and checks that they print the same.
func wordCounts(ctx context.Context, b *bench) error {
	for _, mb := range []int{max(1, *wordsMB/10), *wordsMB} {
		if err := b.wordCount(ctx, mb); err != nil {
			return err
		}
	}
	return nil
}

func (b *bench) wordCount(ctx context.Context, mb int) error {
	local, stored := filepath.Join(b.tmp, "words"), fmt.Sprintf("%s/data/words-%d", b.cluster.Mount(1), os.Getpid())
	for _, name := range []string{local, stored} {
		defer os.Remove(name)
		if err := writeWords(name, mb*1e6); err != nil {
			return err
		}
	}
	watching, stop := context.WithCancel(ctx)
	peaks := make(chan string, 1)
	go func() { peaks <- b.peakMemory(watching) }()
	ours, err := b.countWords(ctx, `dcctl map --reduce 'uniq -c' --reducers 4 "$2" "$1"`, stored)
	if stop(); err != nil {
		return err
	}
	b.table.figure("mapreduce", fmt.Sprintf("%d MB: dcctl map", mb), short(ours.took), <-peaks)
	if _, err := exec.LookPath("parallel"); err != nil {
		b.table.figure("mapreduce", fmt.Sprintf("%d MB: parallel", mb), "-", "GNU parallel is not installed")
		return nil
	}
	for _, way := range localWordCounts {
		theirs, err := b.countWords(ctx, way[1], local)
		if err != nil {
			return err
		}
		if !bytes.Equal(ours.output, theirs.output) {
			return fmt.Errorf("the counts of dcctl map differ from those of %s", way[0])
		}
		b.table.figure("mapreduce", fmt.Sprintf("%d MB: %s", mb, way[0]), short(theirs.took), fmt.Sprintf(
			"dcctl map takes %.2f times that; largest process %d MiB",
			ours.took.Seconds()/theirs.took.Seconds(), theirs.peakKiB>>10))
	}
	return nil
}

// writeWords writes lines of 12 words, from 200,000 whose frequencies follow Zipf's law.
func writeWords(name string, size int) error {
	r, words := rand.New(rand.NewPCG(1, 2)), make([][]byte, 200_000)
	for i := range words {
		for range 2 + r.IntN(8) {
			words[i] = append(words[i], byte('a'+r.IntN(26)))
		}
	}
	f, err := os.Create(name)
	if err != nil {
		return err
	}
	w, rank := bufio.NewWriterSize(f, 1<<20), rand.NewZipf(r, 1.05, 2, uint64(len(words)-1))
	for line := []byte(nil); size > 0; size -= len(line) {
		line = line[:0]
		for range 12 {
			line = append(append(line, words[rank.Uint64()]...), ' ')
		}
		line[len(line)-1] = '\n'
		_, _ = w.Write(line)
	}
	return errors.Join(w.Flush(), f.Sync(), f.Close())
}

type countedWords struct {
	output  []byte
	took    time.Duration
	peakKiB int64
}

func (b *bench) countWords(ctx context.Context, line, file string) (countedWords, error) {
	cmd := exec.CommandContext(ctx, "bash", "-o", "pipefail", "-c", line, "bench", file, wordMapper)
	cmd.Env, cmd.Stderr = append(os.Environ(), "LC_ALL=C", "TMPDIR="+b.tmp, "DC_MOUNT="+b.cluster.Mount(1)), os.Stderr
	begin := time.Now()
	output, err := cmd.Output()
	if err != nil {
		return countedWords{}, fmt.Errorf("%s: %w", line, err)
	}
	return countedWords{output, time.Since(begin), cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss}, nil
}

// peakMemory samples the daemons and the processes below them until ctx ends.
func (b *bench) peakMemory(ctx context.Context) string {
	var largest, tasks, daemons int64
	for sleep(ctx, 200*time.Millisecond) == nil {
		var sum int64
		for _, n := range b.cluster.List() {
			for _, pid := range shim.Descendants(n.PID) {
				status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid)) // it may have ended
				_, rest, _ := strings.Cut(string(status), "VmHWM:")
				digits, _, _ := strings.Cut(rest, "kB")
				kib, _ := strconv.ParseInt(strings.TrimSpace(digits), 10, 64)
				if !bytes.HasPrefix(status, []byte("Name:\tdcd\n")) { // a shim has the daemon's memory until exec
					largest, sum = max(largest, kib), sum+kib
				}
			}
		}
		u, _ := b.usage()
		tasks, daemons = max(tasks, sum), max(daemons, u.rss)
	}
	return fmt.Sprintf("peak RSS: largest process of a task %d MiB, all tasks %d MiB, all daemons %d MiB",
		largest>>10, tasks>>10, daemons>>20)
}
