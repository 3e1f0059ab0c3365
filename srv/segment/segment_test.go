package segment

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/unattended"
)

// memory is /dc/data. It fails all calls from the number failFrom on, if that is set.
type memory struct {
	mu              sync.Mutex
	files           map[string][]byte
	calls, failFrom int
	removedDirs     []string
}

func (m *memory) do(ctx context.Context, fn func()) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if who, ok := dc.PrincipalOf(ctx); !ok || who.UID != 0 {
		return dc.Denied
	}
	if m.calls++; m.failFrom > 0 && m.calls >= m.failFrom {
		return dc.Unavailable
	}
	fn()
	return nil
}

func (m *memory) List(ctx context.Context, dir string) (entries []file.Entry, err error) {
	err = m.do(ctx, func() {
		for _, path := range slices.Sorted(maps.Keys(m.files)) {
			if rest, ok := strings.CutPrefix(path, dir+"/"); ok {
				name, _, _ := strings.Cut(rest, "/")
				entries = append(entries, file.Entry{Name: name, Attr: file.Attr{Size: int64(len(m.files[path]))}})
			}
		}
	})
	return slices.CompactFunc(entries, func(a, b file.Entry) bool { return a.Name == b.Name }), err
}

func (m *memory) ReadAt(ctx context.Context, path string, p []byte, off int64) (n int, err error) {
	err = m.do(ctx, func() { n, _ = bytes.NewReader(m.files[path]).ReadAt(p, off) })
	return n, err
}

func (m *memory) WriteAt(ctx context.Context, path string, p []byte, off int64) error {
	return m.do(ctx, func() {
		old := m.files[path]
		m.files[path] = slices.Concat(old[:off], p, old[min(len(old), int(off)+len(p)):])
	})
}

func (m *memory) Remove(ctx context.Context, path string) error {
	return m.do(ctx, func() { delete(m.files, path) })
}

func (m *memory) RemoveEmpty(ctx context.Context, dir string) error {
	return m.do(ctx, func() { m.removedDirs = append(m.removedDirs, dir) })
}

type node struct {
	*Copier
	t    *testing.T
	stop context.CancelFunc

	mu     sync.Mutex
	sealed []File
}

func start(t *testing.T, m *memory, name string, keep Retention) *node {
	n := &node{t: t}
	n.Copier = NewCopier(Config{
		Archive: &Archive{Files: m, Kind: "log", Self: 1}, Node: name, Dir: t.TempDir(),
		Sealed:    func() []File { n.mu.Lock(); defer n.mu.Unlock(); return slices.Clone(n.sealed) },
		Retention: func() Retention { return keep },
		Sweeps:    func() bool { return name == "n1" },
		Log:       unattended.Track(slog.New(slog.DiscardHandler)),
	})
	ctx, stop := context.WithCancel(t.Context())
	n.stop = stop
	go n.Run(ctx)
	return n
}

func (n *node) seal(name string, content []byte) {
	if err := os.WriteFile(filepath.Join(n.cfg.Dir, name), content, 0o600); err != nil {
		n.t.Fatal(err)
	}
	n.mu.Lock()
	n.sealed = append(n.sealed, File{Name: name, Size: int64(len(content)), End: time.Now()})
	n.mu.Unlock()
	n.Wake()
	synctest.Wait()
}

func (n *node) wantCopies(want ...string) []File {
	n.t.Helper()
	synctest.Wait()
	files, err := n.cfg.Archive.List(dc.WithPrincipal(n.t.Context(), dc.Principal{UID: 7}), n.cfg.Node)
	var got []string
	for _, f := range files {
		got = append(got, f.Name)
	}
	if err != nil || !slices.Equal(got, want) {
		n.t.Fatalf("got the copies %v, %v; want %v", got, err, want)
	}
	return files
}

func TestNodeWithoutSealedFilesLeavesTheClusterAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &memory{}
		start(t, m, "n2", Retention{}).Wake()
		time.Sleep(100 * time.Hour)
		if synctest.Wait(); m.calls != 0 {
			t.Fatalf("%d calls to /dc/data", m.calls)
		}
	})
}

func TestInterruptedCopyIsNotListedAndIsMadeAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &memory{files: map[string][]byte{}, failFrom: 3} // the listing and the first piece succeed
		n := start(t, m, "n2", Retention{})
		content := bytes.Repeat([]byte("0123456"), dc.MaxBlockBytes/4)
		n.seal("a~b", content)
		if s := n.Status(); s.Waiting != 1 || s.Err == nil || len(m.files) != 1 {
			t.Fatalf("got %+v and %d files, want one partial copy that waits", s, len(m.files))
		}
		m.failFrom = 0
		n.wantCopies()
		time.Sleep(firstRetry)
		f := n.wantCopies("a~b")[0]
		got, err := io.ReadAll(io.NewSectionReader(n.cfg.Archive.Open(t.Context(), "n2", f), 0, f.Size+1))
		if err != nil || !bytes.Equal(got, content) {
			t.Fatalf("read %d bytes, %v; want the %d that were sealed", len(got), err, len(content))
		}
		if s := n.Status(); s != (Status{Copies: 1, Bytes: f.Size}) {
			t.Fatalf("got %+v", s)
		}
	})
}

func TestRetentionRemovesTheOldestCopiesAlsoOfNodesThatAreGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, keep := &memory{files: map[string][]byte{}}, Retention{Age: 30 * time.Hour, Bytes: 25}
		n1, n2 := start(t, m, "n1", keep), start(t, m, "n2", keep)
		for _, name := range []string{"a", "b", "c"} {
			n1.seal(name, make([]byte, 10))
			n2.seal(name, make([]byte, 10))
			time.Sleep(time.Second)
		}
		n2.stop()
		n1.wantCopies("b", "c")
		time.Sleep(keep.Age + 2*expireWait)
		n1.wantCopies()
		n2.wantCopies("b", "c")
		time.Sleep(sweepWait)
		n2.wantCopies()
		if want := []string{file.JobsDir + "/log/n2"}; !slices.Equal(m.removedDirs, want) {
			t.Errorf("the directories %v were removed, want %v", m.removedDirs, want)
		}
	})
}

func TestNodeNameCannotLeadOutOfTheArchive(t *testing.T) {
	a := Archive{Kind: "log"}
	if got, want := a.path("../../x", ""), file.JobsDir+"/log/x"; got != want {
		t.Fatalf("got %s, want %s", got, want)
	}
}

func FuzzCopyName(f *testing.F) {
	f.Add("a~b~1~2")
	f.Fuzz(func(t *testing.T, name string) {
		if got, ok := ParseCopyName(name); ok && !strings.HasPrefix(name, got.Name+"~") {
			t.Fatalf("%q became %+v", name, got)
		}
	})
}
