package fs_test

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"missingos/fs/synth"
)

// anyName is a directory in which every name exists, as if another node kept creating and removing files.
type anyName struct {
	*memory
	kept atomic.Int64 // files that the mount still refers to
}

func (d *anyName) Lookup(_ context.Context, name string) (synth.Node, error) {
	f := &memoryFile{key: name, mode: 0o644, content: []byte(name)}
	d.kept.Add(1)
	runtime.AddCleanup(f, func(kept *atomic.Int64) { kept.Add(-1) }, &d.kept)
	return f, nil
}

func TestAMountForgetsNamesThatAreNoLongerUsed(t *testing.T) {
	var major, minor int
	release, _ := os.ReadFile("/proc/sys/kernel/osrelease")
	if _, err := fmt.Sscanf(string(release), "%d.%d", &major, &minor); err != nil || major*1000+minor < 6018 {
		t.Skip("needs FUSE_NOTIFY_PRUNE of Linux 6.18")
	}
	tree := &anyName{memory: newMemory("t")}
	dir, _ := mount(t, tree)
	expect(t, dir, `exec 3<t/held; for i in $(seq 20000); do test -e t/$i || echo missing; done
		cat - t/1 <&3; basename "$(readlink /proc/$$/fd/3)"`, "held1held")
	for deadline := time.Now().Add(time.Minute); tree.kept.Load() > 10000; time.Sleep(10 * time.Millisecond) {
		if runtime.GC(); time.Now().After(deadline) {
			t.Fatalf("the mount keeps %d of 20,000 files", tree.kept.Load())
		}
	}
}
