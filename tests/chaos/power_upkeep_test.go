package chaos

import (
	"bytes"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"missingos/tests/internal/unpolled"
)

const (
	codedBytes = 1 << 20
	// diskJob only keeps a disk mounted. The test writes to it, and so knows exactly what was synced.
	diskJob = "#!/bin/sh\n#dc name=disk type=service restart.delay=100ms volumes=/v=/dc/data/chaos/disk:disk=64M\n" +
		"exec sleep 100000\n"
)

func TestPowerCutsDuringCodingSplitsAndWritesToADisk(t *testing.T) {
	cuts := 3
	if long {
		cuts = 12
	}
	if !inOwnMounts(t) {
		return
	}
	c, m := newClusterOnDisks(t, 4)
	u := &upkeep{cluster: c, onDisk: &user{}}
	c.run(t, "data", "planner", "off")
	c.run(t, "data", "spread", "--groups", "2", "--dirs", "none")
	must(t, os.MkdirAll(c.Mount(1)+"/data/chaos", 0o755))
	must(t, os.WriteFile(c.Mount(1)+"/data/chaos/.dc/ctl", []byte("code 2+2 after 0s\n"), 0))
	must(t, os.WriteFile(c.Mount(1)+"/jobs/new", []byte(diskJob), 0))
	u.findDisk(t)
	u.onDisk.begin(t, u.diskDir)
	for cut := range cuts {
		u.workUntilCut(t, m)
		c.healed(t, []string{"data"})
		u.check(t, cut%4+1)
	}
	must(t, os.WriteFile(c.Mount(1)+"/jobs/disk/ctl", []byte("stop\n"), 0))
	_, err := os.ReadFile(c.Mount(1) + "/jobs/disk/wait")
	must(t, err)
	runProgram(t, "e2fsck", "-fn", c.Mount(1)+"/data/chaos/disk/disk.img")
	await(t, "dcctl data check to pass", func() bool { // copies that a cut has cost are made again
		out, err := c.Dcctl("data", "check", "--read")
		t.Log(out)
		return err == nil
	})
}

// upkeep is the work of one test, and what must be left of it.
type upkeep struct {
	*cluster
	onDisk  *user
	diskDir string
	number  uint64   // of the last file
	synced  []uint64 // files
}

func (u *upkeep) findDisk(t *testing.T) {
	await(t, "the disk's task", func() bool {
		pid, _ := os.ReadFile(u.Mount(1) + "/jobs/disk/tasks/0/pid")
		process := "/proc/" + strings.TrimSpace(string(pid))
		command, _ := os.ReadFile(process + "/cmdline")
		u.diskDir = process + "/root/v"
		return string(command) == "sleep\x00100000\x00"
	})
}

// workUntilCut cuts the power once each kind of work has succeeded, while all of them go on.
func (u *upkeep) workUntilCut(t *testing.T, m *machines) {
	var working sync.WaitGroup
	var off atomic.Bool
	stop := func() { off.Store(true); working.Wait() }
	defer stop()
	repeat := func(work func() error) *atomic.Int64 {
		var done atomic.Int64
		working.Go(func() {
			var first sync.Once
			for ; !off.Load(); time.Sleep(20 * time.Millisecond) {
				if err := work(); err == nil {
					done.Add(1)
				} else {
					first.Do(func() { t.Log(err) })
				}
			}
		})
		return &done
	}
	first := u.number + 1
	files, splits := repeat(u.addFile), repeat(u.splitAndMove)
	writes := repeat(func() error { return u.onDisk.overwrite(u.diskDir) })
	await(t, "writes to the disk", func() bool { return writes.Load() >= 30 })
	await(t, "a split and a move", func() bool { return splits.Load() > 0 })
	await(t, "a coded file", func() bool {
		number := first + random.Uint64N(uint64(files.Load())+1)
		pieces, _ := unpolled.ReadFile(fmt.Sprint(u.Mount(1), "/data/chaos/.dc/pieces/", number))
		return bytes.Contains(pieces, []byte("2+2"))
	})
	time.Sleep(time.Duration(random.IntN(500)) * time.Millisecond)
	u.cutPower(t, m, stop)
	t.Logf("cut after %d files, %d splits and %d writes to the disk", files.Load(), splits.Load(), writes.Load())
}

func (u *upkeep) path(node int, number uint64) string {
	return fmt.Sprint(u.Mount(node), "/data/chaos/", number)
}

func (u *upkeep) addFile() error {
	time.Sleep(200 * time.Millisecond)
	u.number++
	err := create(u.path(1+random.IntN(4), u.number), stamped(u.number, codedBytes))
	if err == nil {
		u.synced = append(u.synced, u.number)
	}
	return err
}

// splitAndMove gives a part of the largest slot to the other group.
func (u *upkeep) splitAndMove() error {
	out, err := u.Dcctl("data", "slots")
	var largest, home, most int
	for line := range strings.Lines(out) {
		var slot, group, files int
		if _, err := fmt.Sscanf(line, "%d data/%d %d", &slot, &group, &files); err == nil && files > most {
			largest, home, most = slot, group, files
		}
	}
	if err == nil {
		out, err = u.Dcctl("data", "split", fmt.Sprint(largest), fmt.Sprint(most/2))
	}
	if err == nil {
		out, err = u.Dcctl("data", "move", strings.TrimSpace(out), fmt.Sprint("data/", 1-home))
	}
	if err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

func (u *upkeep) check(t *testing.T, node int) {
	u.findDisk(t)
	for _, err := range u.onDisk.check(u.diskDir) {
		t.Error(err)
	}
	for _, number := range u.synced {
		if got, err := os.ReadFile(u.path(node, number)); !bytes.Equal(got, stamped(number, codedBytes)) {
			t.Errorf("file %d has %d bytes, which are not the synced ones: %v", number, len(got), err)
		}
	}
	if t.Failed() {
		t.Fatal(u.state())
	}
}
