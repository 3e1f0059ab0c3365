package main

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"
)

var backupMiB = flag.Int("backup-mib", 1000, "the files of the section backup, in MiB; it has 1,000 rows for each")

// backups measures backup and restore of large files and of rows: with a tenth of the data, with all of it, and after
// 1% has changed.
func backups(ctx context.Context, b *bench) error {
	if _, err := exec.LookPath("zstd"); err != nil {
		return fmt.Errorf("install zstd, which this section compares with: %w", err)
	}
	r := &backupRun{bench: b, ctx: ctx, dir: filepath.Join(b.tmp, "backup")}
	if err := os.MkdirAll(filepath.Join(r.dir, "plain"), 0o755); err != nil {
		return err
	}
	r.files()
	r.rows()
	if r.err != nil {
		return r.err
	}
	return os.RemoveAll(r.dir)
}

// A backupRun does nothing after its first error.
type backupRun struct {
	*bench
	ctx context.Context
	dir string
	err error
}

// A cost is what a script took.
type cost struct {
	took       time.Duration
	rssMiB     int64 // the peak of its largest process
	daemonsMiB int64 // the most by which the daemons grew meanwhile
}

func (r *backupRun) files() {
	const parts = 10
	each := *backupMiB / parts << 20
	add := func(from, to int) {
		for i := from; i < to && r.err == nil; i++ {
			r.err = writeMixed(filepath.Join(r.dir, "plain", fmt.Sprint(i)), each)
			r.sh(fmt.Sprintf("mkdir -p $M/data/$T; cp plain/%d $M/data/$T; sync $M/data/$T/%[1]d", i))
		}
	}
	add(0, 1)
	smallBackup, smallRestore := r.roundTrip()
	add(1, parts)
	pack := r.sh("tar c plain | zstd -q > plain.zst; sync plain.zst")
	unpack := r.sh("mkdir out; zstd -dc plain.zst | tar x -C out; sync out/plain/*")
	backup, restore := r.roundTrip()
	speed := func(what string, c, floor cost) {
		r.show(what, fmt.Sprintf("%.0f MiB", float64(parts*each>>20)/c.took.Seconds()),
			fmt.Sprintf("%.2f of the speed of tar", floor.took.Seconds()/c.took.Seconds()))
	}
	speed("files: tar | zstd, sync", pack, pack)
	speed("files: dcctl backup create", backup, pack)
	speed("files: zstd -d | tar x, sync", unpack, unpack)
	speed("files: dcd restore", restore, unpack)
	r.memory("files", smallBackup, backup, smallRestore, restore)
	r.increment("files", fmt.Sprintf(`for f in $M/data/$T/*; do for at in $(shuf -i 0-%d -n %d); do
dd if=/dev/urandom of=$f bs=64K seek=$at count=1 iflag=fullblock conv=notrunc status=none; done; done`,
		each>>16-1, max(each>>16/100, 1)))
	r.sh("rm -r $M/data/$T plain plain.zst out")
}

func (r *backupRun) rows() {
	rows := *backupMiB * 1000
	load := func(keys string) string { // with values of 80 characters that compress by a quarter
		return keys + ` > keys; head -c $((60 * $(wc -l < keys))) /dev/urandom | base64 -w 80 | paste keys - > tsv
cat tsv > $M/kv/$T/.dc/load`
	}
	r.sh("mkdir $M/kv/$T; " + load(fmt.Sprintf("seq -f %%020.0f %d", rows/10)))
	smallBackup, smallRestore := r.roundTrip()
	r.sh(load(fmt.Sprintf("seq -f %%020.0f %d %d", rows/10+1, rows)))
	backup, restore := r.roundTrip()
	r.show("rows: dcctl backup create", fmt.Sprintf("%.0f", float64(rows)/backup.took.Seconds()), "")
	r.show("rows: dcd restore", fmt.Sprintf("%.0f", float64(rows)/restore.took.Seconds()), "")
	r.memory("rows", smallBackup, backup, smallRestore, restore)
	r.increment("rows", load(fmt.Sprintf("seq -f %%020.0f %d | shuf -n %d | sort", rows, rows/100)))
	r.sh("echo drop > $M/kv/$T/.dc/ctl")
}

// roundTrip makes a full backup in "dest" and restores it.
func (r *backupRun) roundTrip() (backup, restore cost) {
	r.sh("rm -rf dest; sync")
	backup = r.sh("dcctl backup create dest")
	restore = r.sh("dcd restore --from dest --dir restored --listen 127.0.0.1:0 --name restored")
	r.sh("rm -r restored")
	return backup, restore
}

// increment runs a script that changes 1% of the data, and shows by how much the next backup makes "dest" grow.
func (r *backupRun) increment(what, change string) {
	full := r.storedBytes()
	r.sh(change)
	c := r.sh("dcctl backup create dest")
	r.show(what+": backup after a 1% change", fmt.Sprintf("%.2f%%", 100*float64(r.storedBytes()-full)/float64(full)),
		fmt.Sprintf("of the full %d MiB, in %s", full>>20, short(c.took)))
}

func (r *backupRun) memory(what string, smallBackup, backup, smallRestore, restore cost) {
	r.show(what+": memory of backup create", fmt.Sprintf("%d MiB", backup.rssMiB),
		fmt.Sprintf("%d MiB with a tenth; all daemons grew by %d and %d MiB",
			smallBackup.rssMiB, backup.daemonsMiB, smallBackup.daemonsMiB))
	r.show(what+": memory of dcd restore", fmt.Sprintf("%d MiB", restore.rssMiB),
		fmt.Sprintf("%d MiB with a tenth", smallRestore.rssMiB))
}

func (r *backupRun) show(what, figure, note string) {
	if r.err == nil {
		r.table.figure("backup", what, figure, note)
	}
}

func (r *backupRun) storedBytes() (sum int64) {
	_ = filepath.Walk(filepath.Join(r.dir, "dest"), func(_ string, info fs.FileInfo, err error) error {
		if err == nil && !info.IsDir() {
			sum += info.Size()
		}
		return err
	})
	return sum
}

// sh runs a script in the run's directory. $M is the first node's mount, and $T a name for this run.
func (r *backupRun) sh(script string) (c cost) {
	if r.err != nil {
		return c
	}
	var out bytes.Buffer
	cmd := exec.CommandContext(r.ctx, "bash", "-eo", "pipefail", "-c", script)
	cmd.Dir, cmd.Stdout, cmd.Stderr = r.dir, &out, &out
	cmd.Env = append(os.Environ(),
		"DC_DIR="+r.cluster.NodeDir(1), "M="+r.cluster.Mount(1), fmt.Sprint("T=backup", os.Getpid()))
	before, _ := r.usage()
	began, ended := time.Now(), make(chan error, 1)
	go func() { ended <- cmd.Run() }()
	for tick := time.Tick(50 * time.Millisecond); ; {
		select {
		case <-tick:
			now, _ := r.usage()
			c.daemonsMiB = max(c.daemonsMiB, (now.rss-before.rss)>>20)
		case err := <-ended:
			if err != nil {
				r.err = fmt.Errorf("%s: %w\n%s", script, err, &out)
				return c
			}
			c.took, c.rssMiB = time.Since(began), cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss>>10
			return c
		}
	}
}

// writeMixed writes a file in which 8 MiB of random bytes and 8 MiB of lines like those of a log take turns.
func writeMixed(path string, sizeBytes int) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	defer f.Close()
	random := rand.NewChaCha8([32]byte(fmt.Appendf(nil, "%032d", rand.Uint64())))
	piece := make([]byte, 0, 2<<20)
	for mib := range sizeBytes >> 20 {
		if piece = piece[:0]; mib/8%2 == 0 {
			_, _ = random.Read(piece[:1<<20])
		}
		for mib/8%2 == 1 && len(piece) < 1<<20 {
			piece = fmt.Appendf(piece, "10.0.%d.%d GET /orders/%d status=200 bytes=%d\n",
				rand.IntN(4), rand.IntN(256), rand.IntN(1e6), rand.IntN(1e4))
		}
		if _, err := f.Write(piece[:1<<20]); err != nil {
			return err
		}
	}
	return f.Sync()
}
