package procfs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/proc"
)

// fakeCluster has the same processes on each of its nodes.
type fakeCluster struct {
	nodes     int
	processes []proc.Process
	missing   []string
	silence   time.Duration // after the last answer
	answered  atomic.Int64
	signals   []string
}

func (c *fakeCluster) Nodes() []string          { return []string{"n2", "n1"} }
func (c *fakeCluster) HasNode(name string) bool { return slices.Contains(c.Nodes(), name) }

func (c *fakeCluster) List(_ context.Context, _ proc.Filter, each func([]proc.Process) error) ([]string, error) {
	for range c.nodes {
		c.answered.Add(1)
		if err := each(c.processes); err != nil {
			return nil, err
		}
	}
	time.Sleep(c.silence)
	return c.missing, nil
}

func (c *fakeCluster) Status(_ context.Context, ref proc.Ref) (proc.Status, error) {
	for _, p := range c.processes {
		if p.PID == ref.PID && (ref.ID == "" || ref.ID == p.ID) {
			return proc.Status{Process: p}, nil
		}
	}
	return proc.Status{}, dc.NotFound
}

func (c *fakeCluster) Read(ctx context.Context, ref proc.Ref, _ proc.File) ([]byte, error) {
	who, _ := dc.PrincipalOf(ctx)
	_, err := c.Status(ctx, ref)
	return fmt.Appendf(nil, "%s for %d", ref.ID, who.UID), err
}

func (c *fakeCluster) Signal(ctx context.Context, ref proc.Ref, signal int) error {
	who, _ := dc.PrincipalOf(ctx)
	c.signals = append(c.signals, fmt.Sprintf("%d to %s by %d", signal, ref.ID, who.UID))
	return nil
}

func as(t *testing.T, uid, thread uint32) context.Context {
	return dc.WithPrincipal(t.Context(), dc.Principal{UID: uid, PID: thread})
}

func walk(ctx context.Context, n synth.Node, path string) (_ synth.Node, err error) {
	for name := range strings.SplitSeq(path, "/") {
		if n, err = n.(synth.Dir).Lookup(ctx, name); err != nil {
			return nil, err
		}
	}
	return n, nil
}

func open(ctx context.Context, t *testing.T, top synth.Node, path string, flags uint32) synth.Handle {
	t.Helper()
	n, err := walk(ctx, top, path)
	if err != nil {
		t.Fatal(err)
	}
	h, err := n.(synth.File).Open(ctx, flags)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(h.Release)
	return h
}

func pread(ctx context.Context, h synth.Handle, off int64) (string, error) {
	dst := make([]byte, 32<<10)
	n, err := h.(synth.Reader).Read(ctx, dst, off)
	return string(dst[:n]), err
}

func TestAListingIsMadeNoFasterThanItIsRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := proc.Process{Node: "n1", PID: 7, Command: strings.Repeat("x", 1000)}
		c := &fakeCluster{nodes: 2000, processes: []proc.Process{p, p}, missing: []string{"n3", "n4"}}
		ctx := as(t, 0, 1)
		h := open(ctx, t, New(c), ".dc/ps", unix.O_RDONLY)
		text, _ := pread(ctx, h, 0)
		if synctest.Wait(); c.answered.Load() > 100 {
			t.Errorf("%d nodes were taken in for one read", c.answered.Load())
		}
		var all strings.Builder
		for err := error(nil); text != ""; text, err = pread(ctx, h, int64(all.Len())) {
			if all.WriteString(text); err != nil {
				t.Fatal(err)
			}
		}
		const last = "# no answer from: n3 n4\n"
		if all.String() != proc.Header+strings.Repeat(string(p.AppendLine(nil)), 4000)+last {
			t.Errorf("the listing has %d bytes and ends with %q", all.Len(), all.String()[max(0, all.Len()-50):])
		}
		if text, err := pread(ctx, h, int64(all.Len()-len(last))); text != last {
			t.Errorf("a step back gives %q, %v", text, err)
		}
		if _, err := pread(ctx, h, 1); !errors.Is(err, dc.Invalid) {
			t.Errorf("a long way back gives %v", err)
		}
		if text, err := pread(ctx, h, 0); !strings.HasPrefix(text, proc.Header) {
			t.Errorf("the start gives %.50q, %v", text, err)
		}
	})
}

func TestAReadIsShortOnlyAtTheEndOrBeforeASilentNode(t *testing.T) {
	const fillWait = 500 * time.Millisecond // as in synth.Listing
	synctest.Test(t, func(t *testing.T) {
		c := &fakeCluster{nodes: 3, processes: []proc.Process{{PID: 7}}, missing: []string{"n4"}}
		ctx := as(t, 0, 1)
		h := open(ctx, t, New(c), ".dc/ps", unix.O_RDONLY)
		for _, silence := range []time.Duration{fillWait / 2, 2 * time.Second} {
			c.silence = silence
			began := time.Now()
			text, err := pread(ctx, h, 0)
			if strings.Count(text, " 7 ") != 3 || strings.Contains(text, "n4") != (silence < fillWait) ||
				time.Since(began) > fillWait {
				t.Errorf("with a silence of %s: got %q, %v after %s", silence, text, err, time.Since(began))
			}
			if rest, err := pread(ctx, h, int64(len(text))); !strings.HasSuffix(text+rest, "n4\n") {
				t.Errorf("with a silence of %s: the rest is %q, %v", silence, rest, err)
			}
		}
	})
}

func TestOpenFilesStayWithTheirProcessAndTheirOpener(t *testing.T) {
	c := &fakeCluster{processes: []proc.Process{{PID: 7, ID: "first"}}}
	top, user, superuser := New(c), as(t, 1000, 1), as(t, 0, 2)
	ctl, environ := open(user, t, top, "n1/7/ctl", unix.O_WRONLY), open(user, t, top, "n1/7/environ", unix.O_RDONLY)
	for range 2 {
		if text, err := pread(superuser, environ, 0); text != "first for 1000" {
			t.Errorf("got %q, %v", text, err)
		}
	}
	before, _ := walk(user, top, "n1/7")
	c.processes[0].ID = "second"
	if after, _ := walk(user, top, "n1/7"); after.Key() == before.Key() {
		t.Error("two processes have one directory")
	}
	if _, err := pread(user, environ, 0); !errors.Is(err, dc.NotFound) {
		t.Errorf("the file of an ended process gives %v", err)
	}
	for line, valid := range map[string]bool{
		"signal TERM": true, "signal": false, "signal TERM KILL": false, "signal -9": false,
		"signal 65": false, "kill": false,
	} {
		if _, err := ctl.(synth.Writer).Write(superuser, []byte(line), 0); errors.Is(err, dc.Invalid) == valid {
			t.Errorf("%q gives %v", line, err)
		}
	}
	if !slices.Equal(c.signals, []string{"15 to first by 1000"}) {
		t.Errorf("sent %q", c.signals)
	}
	for _, path := range []string{"n3", "n1/07", "n1/+7", "n1/0", "n1/-1", "n1/4294967303", "n1/self"} {
		if _, err := walk(user, top, path); !errors.Is(err, dc.NotFound) {
			t.Errorf("%s gives %v", path, err)
		}
	}
}

func TestAnEndedProcessStaysOnlyForWhoIsListingIt(t *testing.T) {
	c := &fakeCluster{nodes: 1, processes: []proc.Process{{PID: 9, ID: "a"}, {PID: 10, ID: "b"}, {PID: 11, ID: "c"}}}
	top, lister := New(c), as(t, 0, 1)
	node, _ := walk(lister, top, "n1")
	opened, release := node.(synth.DirOpener).OpenDir(lister)
	first, _ := opened.List(lister, "", 2)
	c.processes = nil
	rest, _ := opened.List(lister, "11", 2)
	if len(first) != 2 || first[0].Name != "10" || len(rest) != 1 || rest[0].Name != "9" {
		t.Fatalf("the pages are %v and %v", first, rest)
	}
	if n, err := walk(lister, top, "n1/10"); err != nil || n.Key() != first[0].Key {
		t.Errorf("the lister gets %v, %v", n, err)
	}
	if _, err := walk(as(t, 0, 2), top, "n1/10"); !errors.Is(err, dc.NotFound) {
		t.Errorf("another program gets %v", err)
	}
	release()
	if _, err := walk(lister, top, "n1/10"); !errors.Is(err, dc.NotFound) {
		t.Errorf("after the close the lister gets %v", err)
	}
	c.processes = []proc.Process{{PID: 12}}
	_, _ = opened.List(lister, "", 1)
	if l := &top.(*root).listings; l.entries != 0 || len(l.open) != 0 {
		t.Errorf("%d entries of %d readers are left", l.entries, len(l.open))
	}
}

func TestABadQueryNamesTheWord(t *testing.T) {
	for request, want := range map[string]string{
		"nonsense": "word 1: unknown word", "job=a grep=( user=b": "word 2: grep",
		"tasks job=a job=b": "word 3: job is given twice",
		"node=n9":           "word 1: node", "format=xml x": "word 1: format", `grep="a`: "the quote is not closed",
	} {
		_, err := parseQuery([]byte(request), (&fakeCluster{}).HasNode)
		if !errors.Is(err, dc.Invalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s gives %v, want %s", request, err, want)
		}
	}
}

func FuzzParseQuery(f *testing.F) {
	f.Add(`node=n1 job=web user=0 grep="a b+" tasks format=json`)
	f.Fuzz(func(t *testing.T, request string) {
		q, err := parseQuery([]byte(request), (&fakeCluster{}).HasNode)
		if _, compileErr := q.Compile(); compileErr != nil || err != nil && !errors.Is(err, dc.Invalid) {
			t.Errorf("%q gives %+v, %v", request, q, err)
		}
	})
}
