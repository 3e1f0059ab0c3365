package nodespace

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"missingos/srv/dc"
)

func write(t *testing.T, path string, mib int) {
	t.Helper()
	content := []byte(strings.Repeat("x", mib*dc.MiB))
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, content, 0o600)); err != nil {
		t.Fatal(err)
	}
}

// scanned leaves out the other files, which are those of the machine that runs the test.
func scanned(t *testing.T, u *Usage) (parts, rest string) {
	var words []string
	for _, use := range u.scan(t.Context()) {
		if strings.HasSuffix(use.name, others.name) {
			rest = use.name
		} else {
			words = append(words, fmt.Sprint(use.name, " ", use.bound, use.bytes/dc.MiB))
		}
	}
	return strings.Join(words, ", "), rest
}

func TestThePartsOfANodesDirectoryAreCountedOnce(t *testing.T) {
	dir := t.TempDir()
	write(t, dir+"/groups/g1/table", 3)
	write(t, dir+"/log/1.log", 1)
	write(t, dir+"/tasks/1.0.1/work/out", 6)
	write(t, dir+"/cache/00/block", 2)
	write(t, dir+"/images/a/root/lib", 2)
	err := errors.Join(os.Link(dir+"/groups/g1/table", dir+"/groups/g1/checkpoint"),
		os.Symlink(dir+"/cache", dir+"/tasks/1.0.1/work/link"))
	if err != nil {
		t.Fatal(err)
	}
	u := NewUsage(dir, &Caches{})
	u.Know("images", func() int64 { return 5 * dc.MiB })
	const want = "files and cores of tasks 6, images of running tasks 5, replicas 4"
	if got, _ := scanned(t, u); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAPartWithTooManyFilesHasALowerBound(t *testing.T) {
	dir := t.TempDir()
	for i := range 5 {
		write(t, fmt.Sprint(dir, "/volumes/", i), 1)
	}
	u := NewUsage(dir, &Caches{})
	u.maxEntries = 2
	if parts, rest := scanned(t, u); parts != "local volumes at least 2" || rest != "more local volumes or other files" {
		t.Errorf("got %q and %q", parts, rest)
	}
}

func TestDescribeDoesNotWaitForADriveThatHangs(t *testing.T) {
	dir := t.TempDir()
	write(t, dir+"/blocks/segment", 0)
	u, resume := NewUsage(dir, &Caches{}), make(chan struct{})
	u.Know("blocks", func() int64 { <-resume; return 1 << 50 })
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() { u.Run(ctx) })
	if users, _ := u.Describe(); users != "" {
		t.Errorf("got %q before the first scan has ended", users)
	}
	close(resume)
	users, action := u.Describe()
	for users == "" {
		users, action = u.Describe()
	}
	if users != "blocks of files take 1073741824 MiB" || !strings.Contains(action, "/dc/data") {
		t.Errorf("got %q and %q", users, action)
	}
}
