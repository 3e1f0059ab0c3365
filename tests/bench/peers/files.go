package main

import (
	"bufio"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/tests/bench/internal/delayed"
	"missingos/tests/bench/internal/ordinary"
)

//go:embed files.sh
var filesScript string

// A filesystem is one that is measured, as two clients have it. A floor has only one.
type filesystem struct {
	name        string
	here, there string
	peer        bool
}

// An attempt is one round of a load on one filesystem, in a directory of its own.
type attempt struct {
	ctx         context.Context
	here, there string
	tmp         string   // on the disk, the same for all
	sources     []string // directories of Go's source
	note        func(line string, figure float64)
}

// A load gives one figure or several. Of those whose line ends in "ms" less is better.
type load struct {
	name string
	run  func(t *attempt) error
}

var loads = []load{
	{"small1", func(t *attempt) error { return t.small(1) }},
	{"small4", func(t *attempt) error { return t.small(4) }},
	{"large", (*attempt).large},
	{"visible", (*attempt).visible},
	{"tar", (*attempt).tar},
	{"git", (*attempt).git},
	{"build", (*attempt).build},
	{"tree", (*attempt).tree},
}

// The first filesystems of a comparison are /dc/data without and with write-back.
const ourFilesystems = 2

// files: /dc/data beside the disk, a FUSE server that does nothing, and the cluster filesystems that are installed.
func files(ctx context.Context, b *bench) (err error) {
	if os.Geteuid() != 0 {
		fmt.Println("files: left out, for want of root")
		return nil
	}
	cluster, disk := b.stores[0].(*missing).cluster, filepath.Join(b.tmp, "disk")
	here, there := cluster.Mount(1)+"/data", cluster.Mount(2)+"/data"
	if err := errors.Join(os.Mkdir(disk, 0o755), os.Mkdir(here+"/writeback", 0o755)); err != nil {
		return err
	}
	if err := os.WriteFile(here+"/writeback/.dc/ctl", []byte("writeback on\n"), 0); err != nil {
		return err
	}
	null, unmount, err := b.mountNull(cacheAll)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, unmount()) }()
	all := []filesystem{
		{"dcd", here, there, false},
		{"writeback", here + "/writeback", there + "/writeback", false},
		{"disk", disk, disk, false},
		{"null FUSE", null, null, false},
	}
	for _, p := range []struct{ name, needs, function string }{{"GlusterFS", "glusterd", "gluster_fs"}, {"SeaweedFS", "weed", "seaweed_fs"}, {"JuiceFS", "juicefs", "juice_fs"}} {
		if _, err := exec.LookPath(p.needs); err != nil {
			fmt.Printf("%s: left out, as %s is not in PATH\n", p.name, p.needs)
			continue
		}
		mnt, stop, err := servePeer(ctx, filepath.Join(b.tmp, p.function), p.function)
		defer stop()
		if err != nil {
			return fmt.Errorf("%s: %w", p.name, err)
		}
		all = append(all, filesystem{p.name, mnt + "/1", mnt + "/2", true})
	}
	fmt.Printf("%-44s", "")
	for _, f := range all {
		fmt.Printf(" %10s", f.name)
	}
	fmt.Println(" | the speed of dcd over each column from disk on | that of writeback")
	for _, l := range loads {
		if b.selected(l.name) {
			if err := b.compareFiles(ctx, l, all); err != nil {
				return err
			}
		}
	}
	return nil
}

// servePeer runs a function of files.sh until stop, which must be called in any case.
func servePeer(ctx context.Context, dir, function string) (mnt string, stop func(), err error) {
	mnt, stop = dir+"/mnt", func() {}
	// What is mounted below a shared mount shows outside the peer's namespace, too.
	if err := errors.Join(os.MkdirAll(mnt+"/1", 0o755), os.MkdirAll(mnt+"/2", 0o755), unix.Mount(mnt, mnt, "", unix.MS_BIND, "")); err != nil {
		return "", stop, err
	}
	cmd := exec.CommandContext(ctx, "unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", "--propagation=unchanged", "bash", "-c", filesScript, "files.sh", function)
	cmd.Dir, cmd.Stderr = dir, os.Stderr
	if delayed.RoundTrip() != "" { // the peer stays in the namespace that delays packets
		cmd.Args = slices.DeleteFunc(cmd.Args, func(arg string) bool { return arg == "--net" })
	}
	stop = func() {
		_ = unix.Unmount(mnt, unix.MNT_DETACH)
		if cmd.Process != nil {
			_ = cmd.Process.Kill()
			_ = cmd.Wait()
			time.Sleep(time.Second) // its servers are killed after it
		}
	}
	out, err := cmd.StdoutPipe()
	if err := errors.Join(err, unix.Mount("", mnt, "", unix.MS_SHARED, "")); err != nil {
		return "", stop, err
	}
	if err := cmd.Start(); err != nil {
		return "", stop, err
	}
	remote, err := bufio.NewReader(out).ReadString('\n')
	return mnt, stop, errors.Join(err, delayed.Add(strings.Fields(remote)...))
}

// compareFiles runs a load on all in turns, as an ordinary user, and prints the medians.
func (b *bench) compareFiles(ctx context.Context, l load, all []filesystem) error {
	var lines []string
	figures := map[string][][]float64{} // by line, filesystem and round
	for round := range b.rounds {
		for i, f := range all {
			dir := fmt.Sprint("/", l.name, "-", round)
			t := &attempt{ctx: ctx, here: f.here + dir, there: f.there + dir, tmp: b.home()}
			t.sources = strings.Split(b.sources, ",")
			t.note = func(line string, figure float64) {
				if figures[line] == nil {
					lines, figures[line] = append(lines, line), make([][]float64, len(all))
				}
				figures[line][i] = append(figures[line][i], figure)
			}
			if err := errors.Join(ctx.Err(), ordinary.Mkdir(t.here)); err != nil {
				return err
			}
			unix.Sync() // the last one's writing back is not this one's
			if err := ordinary.Run(func() error { return l.run(t) }); err != nil && !f.peer {
				return fmt.Errorf("%s on %s: %w", l.name, f.name, err)
			} else if err != nil {
				fmt.Printf("%s on %s: %.200v\n", l.name, f.name, err)
			}
		}
	}
	for _, line := range lines {
		printFigures(line, figures[line])
	}
	return nil
}

func printFigures(line string, figures [][]float64) {
	fmt.Printf("%-44s", line)
	for _, rounds := range figures {
		switch v := middle(rounds, 0.5); {
		case len(rounds) == 0:
			fmt.Printf(" %10s", "-")
		case v < 100 && v != 0:
			fmt.Printf(" %10.2f", v)
		default:
			fmt.Printf(" %10.0f", v)
		}
	}
	for _, ours := range figures[:ourFilesystems] {
		fmt.Print(" |")
		for _, other := range figures[ourFilesystems:] {
			switch ratio := middle(ours, 0.5) / middle(other, 0.5); {
			case len(other) == 0 || strings.HasSuffix(line, "%"):
				fmt.Printf(" %5s", "-")
			case strings.HasSuffix(line, "ms"):
				fmt.Printf(" %5.2f", 1/ratio)
			default:
				fmt.Printf(" %5.2f", ratio)
			}
		}
	}
	fmt.Println()
}
