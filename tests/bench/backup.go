package main

import (
	"bytes"
	"cmp"
	"context"
	cryptorand "crypto/rand"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"
)

var backupMiB = flag.Int("backup-mib", 1000, "the files of the section backup, in MiB; it has 1,000 rows for each")

const (
	backupRounds = 3 // of each timed command; the median counts
	sampleEvery  = 20 * time.Millisecond
)

// backups measures backup and restore of large files and of rows: with a tenth of the data, with all of it, and after
// 1% has changed. A backup has everything in its cluster, so each kind of data gets a new one.
func backups(ctx context.Context, b *bench) error {
	if _, err := exec.LookPath("zstd"); err != nil {
		return fmt.Errorf("install zstd, which this section compares with: %w", err)
	}
	for _, measure := range []func(*backupRun){
		(*backupRun).files,
		func(r *backupRun) { r.rows("rows", "shuf") },
		func(r *backupRun) { r.rows("packed rows", "cat") },
	} {
		r := &backupRun{bench: &bench{tmp: filepath.Join(b.tmp, "backup")}, ctx: ctx, out: &b.table}
		if r.err = r.up(ctx, ""); r.cluster == nil {
			return r.err
		}
		measure(r)
		if err := errors.Join(r.err, r.cluster.Down(context.WithoutCancel(ctx)), os.RemoveAll(r.tmp)); err != nil {
			return err
		}
	}
	return nil
}

// A backupRun does nothing after its first error.
type backupRun struct {
	*bench
	ctx context.Context
	out *table
	err error
}

// A cost is what a script took.
type cost struct {
	took       time.Duration
	cpu        time.Duration // of the script and the daemons
	memoryMiB  int64         // the peak of the anonymous memory of the script's first process
	daemonsMiB int64         // the most by which the resident memory of all daemons grew meanwhile
}

// A step is a timed script, and one that removes the result of its last run.
type step struct{ clear, run string }

var (
	backupStep  = step{"rm -rf dest", "exec dcctl backup create dest"}
	restoreStep = step{"rm -rf out", "exec dcd restore --from dest --dir out --listen 127.0.0.1:0 --name restored"}
	packStep    = step{"rm -f plain.zst", "tar c plain | zstd -q > plain.zst; sync plain.zst"}
	unpackStep  = step{"rm -rf out; mkdir out", "zstd -dc plain.zst | tar x -C out; sync out/plain/*"}
)

func (r *backupRun) files() {
	const parts = 10
	each := *backupMiB / parts << 20
	add := func(from, to int) {
		r.sh("mkdir -p plain $M/data/files")
		for i := from; i < to && r.err == nil; i++ {
			r.err = writeMixed(filepath.Join(r.tmp, "plain", fmt.Sprint(i)), each)
			r.sh(fmt.Sprintf("cp plain/%d $M/data/files; sync $M/data/files/%[1]d", i))
		}
	}
	add(0, 1)
	small := r.medians(backupStep, restoreStep)
	add(1, parts)
	all := r.medians(backupStep, restoreStep, packStep, unpackStep)
	speed := func(what string, c, floor cost) {
		r.show(what, fmt.Sprintf("%.0f MiB", float64(parts*each>>20)/c.took.Seconds()),
			fmt.Sprintf("%.2f of the speed of tar; %s of CPU", floor.took.Seconds()/c.took.Seconds(), short(c.cpu)))
	}
	speed("files: tar | zstd, sync", all[2], all[2])
	speed("files: dcctl backup create", all[0], all[2])
	speed("files: zstd -d | tar x, sync", all[3], all[3])
	speed("files: dcd restore", all[1], all[3])
	r.memory("files", small, all)
	r.increment("files", fmt.Sprintf(`for f in $M/data/files/*; do for at in $(shuf -i 0-%d -n %d); do
dd if=/dev/urandom of=$f bs=64K seek=$at count=1 iflag=fullblock conv=notrunc status=none; done; done`,
		each>>16-1, max((each>>16+50)/100, 1)))
}

// rows measures a table whose keys are loaded through the filter order. Those that come in order are stored in packs.
func (r *backupRun) rows(what, order string) {
	rows := *backupMiB * 1000
	load := func(keys string) string { // with values of 80 characters that compress by a quarter
		return keys + " | " + order + ` > keys
head -c $((60 * $(wc -l < keys))) /dev/urandom | base64 -w 80 | paste keys - > tsv
cat tsv > $M/kv/rows/.dc/load`
	}
	r.sh("mkdir $M/kv/rows; " + load(fmt.Sprintf("seq -f %%020.0f %d", rows/10)))
	small := r.medians(backupStep, restoreStep)
	r.sh(load(fmt.Sprintf("seq -f %%020.0f %d %d", rows/10+1, rows)))
	all := r.medians(backupStep, restoreStep)
	for i, command := range []string{": dcctl backup create", ": dcd restore"} {
		r.show(what+command, fmt.Sprintf("%.0f", float64(rows)/all[i].took.Seconds()), short(all[i].cpu)+" of CPU")
	}
	r.memory(what, small, all)
	r.increment(what, load(fmt.Sprintf("seq -f %%020.0f %d | shuf -n %d | sort", rows, rows/100)))
}

// medians runs the steps in turn, several times. For each it returns the run of the median duration, with the
// greatest memory of any run.
func (r *backupRun) medians(steps ...step) (medians []cost) {
	runs := make([][]cost, len(steps))
	for range backupRounds {
		for i, s := range steps {
			r.sh(s.clear + "; sync -f .")
			runs[i] = append(runs[i], r.sh(s.run))
		}
	}
	for _, all := range runs {
		slices.SortFunc(all, func(a, b cost) int { return cmp.Compare(a.took, b.took) })
		median := all[len(all)/2]
		for _, c := range all {
			median.memoryMiB = max(median.memoryMiB, c.memoryMiB)
			median.daemonsMiB = max(median.daemonsMiB, c.daemonsMiB)
		}
		medians = append(medians, median)
	}
	return medians
}

// increment runs a script that changes 1% of the data, and shows by how much the next backup makes "dest" grow.
func (r *backupRun) increment(what, change string) {
	full := r.storedBytes()
	r.sh(change)
	c := r.sh(backupStep.run)
	r.show(what+": backup after 1% changed", fmt.Sprintf("%.2f%%", 100*float64(r.storedBytes()-full)/float64(full)),
		fmt.Sprintf("of the full %d MiB, in %s", full>>20, short(c.took)))
}

// memory compares the costs of a backup and a restore, in that order, with a tenth of the data and with all.
func (r *backupRun) memory(what string, small, all []cost) {
	r.show(what+": memory of backup create", fmt.Sprintf("%d MiB", all[0].memoryMiB),
		fmt.Sprintf("%d MiB with a tenth; all daemons grew by %d MiB, and %d MiB with a tenth",
			small[0].memoryMiB, all[0].daemonsMiB, small[0].daemonsMiB))
	r.show(what+": memory of dcd restore", fmt.Sprintf("%d MiB", all[1].memoryMiB),
		fmt.Sprintf("%d MiB with a tenth", small[1].memoryMiB))
}

func (r *backupRun) show(what, figure, note string) {
	if r.err == nil {
		r.out.figure("backup", what, figure, note)
	}
}

func (r *backupRun) storedBytes() (sum int64) {
	_ = filepath.Walk(filepath.Join(r.tmp, "dest"), func(_ string, info fs.FileInfo, err error) error {
		if err == nil && !info.IsDir() {
			sum += info.Size()
		}
		return err
	})
	return sum
}

// sh runs a script in the run's directory. $M is the first node's mount.
func (r *backupRun) sh(script string) (c cost) {
	if r.err != nil {
		return c
	}
	var out bytes.Buffer
	cmd := exec.CommandContext(r.ctx, "bash", "-eo", "pipefail", "-c", script)
	cmd.Dir, cmd.Stdout, cmd.Stderr = r.tmp, &out, &out
	cmd.Env = append(os.Environ(), "DC_DIR="+r.cluster.NodeDir(1), "M="+r.cluster.Mount(1))
	before, _ := r.usage()
	began, ended := time.Now(), make(chan error, 1)
	if r.err = cmd.Start(); r.err != nil {
		return c
	}
	go func() { ended <- cmd.Wait() }()
	for tick := time.Tick(sampleEvery); ; {
		select {
		case <-tick:
			now, _ := r.usage()
			c.daemonsMiB = max(c.daemonsMiB, (now.rss-before.rss)>>20)
			c.memoryMiB = max(c.memoryMiB, anonymousBytes(cmd.Process.Pid)>>20)
		case err := <-ended:
			if c.took = time.Since(began); err != nil {
				r.err = fmt.Errorf("%s: %w\n%s", script, err, &out)
				return c
			}
			after, _ := r.usage()
			c.cpu = cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime() + after.cpu - before.cpu
			return c
		}
	}
}

// anonymousBytes is the resident memory of a process without its mapped files, which are page cache. It is zero once
// the process has ended.
func anonymousBytes(pid int) int64 {
	var size, resident, shared int64 // in pages; see proc_pid_statm(5)
	statm, _ := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	_, _ = fmt.Sscan(string(statm), &size, &resident, &shared)
	return (resident - shared) * int64(os.Getpagesize())
}

// writeMixed writes a file whose first half is random bytes, and whose second half is lines like those of a log.
func writeMixed(path string, sizeBytes int) error {
	content := make([]byte, sizeBytes/2, sizeBytes+100)
	_, _ = cryptorand.Read(content) // it never fails
	for len(content) < sizeBytes {
		content = fmt.Appendf(content, "10.0.%d.%d GET /orders/%d status=200 bytes=%d\n",
			rand.IntN(4), rand.IntN(256), rand.IntN(1e6), rand.IntN(1e4))
	}
	return os.WriteFile(path, content[:sizeBytes], 0o644)
}
