package service

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// memory is /dc/data. It counts the calls that concern the audit.
type memory struct {
	mu    sync.Mutex
	files map[string][]byte
	calls int
	down  bool // calls fail, and a write stores half of its bytes first
}

func (m *memory) do(path string, fn func()) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if strings.Contains(path, auditName) {
		m.calls++
	}
	if m.down {
		return dc.Unavailable
	}
	fn()
	return nil
}

func (m *memory) List(_ context.Context, dir string) (entries []file.Entry, err error) {
	err = m.do(dir, func() {
		for _, path := range slices.Sorted(maps.Keys(m.files)) {
			if rest, ok := strings.CutPrefix(path, dir+"/"); ok {
				name, _, _ := strings.Cut(rest, "/")
				entries = append(entries, file.Entry{Name: name, Attr: file.Attr{Size: int64(len(m.files[path]))}})
			}
		}
	})
	return slices.CompactFunc(entries, func(a, b file.Entry) bool { return a.Name == b.Name }), err
}

func (m *memory) ReadAt(_ context.Context, path string, p []byte, off int64) (n int, err error) {
	err = m.do(path, func() { n, _ = bytes.NewReader(m.files[path]).ReadAt(p, off) })
	return n, err
}

func (m *memory) WriteAt(_ context.Context, path string, p []byte, off int64) error {
	write := func(p []byte) {
		content := m.files[path]
		content = append(content, make([]byte, max(0, int(off)+len(p)-len(content)))...)
		copy(content[off:], p)
		m.files[path] = content
	}
	err := m.do(path, func() { write(p) })
	if err != nil {
		m.change(func() { write(p[:len(p)/2]) })
	}
	return err
}

func (m *memory) Remove(_ context.Context, path string) error {
	return m.do(path, func() { delete(m.files, path) })
}

func (m *memory) change(fn func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	fn()
}

func (m *memory) callsDuring(fn func()) (calls int) {
	m.change(func() { m.calls = 0 })
	fn()
	m.change(func() { calls = m.calls })
	return calls
}

func withData(r *rig) { r.data = &memory{files: map[string][]byte{}} }

// act audits numbered acts of a user, and lets two seconds pass.
func (r *rig) act(from, to int) {
	for i := from; i < to; i++ {
		r.Audit(dc.AuditEvent{Who: dc.Principal{UID: 9, Node: 1}, Act: fmt.Sprintf("act%d %900s", i, "")})
	}
	time.Sleep(2 * time.Second)
}

var actWord = regexp.MustCompile(`act\d+`)

// wantActs reads /dc/auth/audit while the node answers or does not, and expects the first acts, each once.
func (r *rig) wantActs(away bool, count int) {
	r.t.Helper()
	r.away.Store(away)
	defer r.away.Store(false)
	v, err := r.AuditLog().NewView(r.as(0), "", "")
	r.check(err)
	size, _, err := v.Grow(r.as(0))
	r.check(err)
	reader, err := v.NewReader()
	r.check(err)
	defer reader.Close()
	content := make([]byte, size)
	_, err = reader.ReadAt(r.as(0), content, 0)
	r.check(err)
	var want []string
	for i := range count {
		want = append(want, fmt.Sprint("act", i))
	}
	if got := actWord.FindAllString(string(content), -1); !slices.Equal(got, want) {
		r.t.Fatalf("got %d acts, want %d: %.200s", len(got), count, strings.Join(got, " "))
	}
}

func TestTheAuditOfALostNodeHasItsLastLinesOnce(t *testing.T) {
	run(t, withData, func(r *rig) {
		r.act(0, 1)
		r.wantActs(true, 1)
		r.act(1, 3)
		r.wantActs(true, 3)
		r.wantActs(false, 3)

		r.stop()
		r.start()
		r.act(3, 4)
		r.wantActs(true, 4)

		var replaced map[string][]byte
		r.data.change(func() { replaced = maps.Clone(r.data.files) })
		time.Sleep(sealAge + 2*maintainEvery)
		r.data.change(func() {
			for path := range replaced {
				if r.data.files[path] != nil {
					t.Errorf("%s is kept beside its segment", path)
				}
			}
			maps.Copy(r.data.files, replaced) // as if the node were lost before it could remove them
		})
		r.act(4, 5)
		r.wantActs(true, 5)

		r.act(5, 2000) // several blocks
		r.wantActs(true, 2000)
	})
}

func TestTheAuditWorksWithoutAQuorumAndIsCopiedAfterwards(t *testing.T) {
	for _, outage := range []time.Duration{time.Minute, time.Hour} { // the longer one outlasts a segment
		run(t, withData, func(r *rig) {
			r.act(0, 1)
			r.data.change(func() { r.data.down = true })
			r.act(1, 4)
			r.wantActs(false, 4)
			time.Sleep(outage)
			r.data.change(func() { r.data.down = false })
			time.Sleep(30 * time.Second)
			r.wantActs(true, 4)
		})
	}
}

func TestANewNodeKeepsTheLastLinesOfAnEarlierOneOfItsName(t *testing.T) {
	run(t, withData, func(r *rig) {
		r.act(0, 2)
		r.stop()
		r.dir = t.TempDir()
		r.start()
		r.act(2, 3)
		time.Sleep(sealAge + 2*maintainEvery)
		r.act(3, 4)
		r.wantActs(true, 4)
	})
}

func TestCopyingTheAuditCostsNothingWhileIdleAndLittleInAFlood(t *testing.T) {
	const flood = 200 // seconds
	for nodes, most := range map[int]int{1: flood + 2, 20_000: 2} {
		run(t, func(r *rig) { withData(r); r.others.Store(int64(nodes - 1)) }, func(r *rig) {
			r.act(0, 1)
			if calls := r.data.callsDuring(func() {
				time.Sleep(sealAge / 4)
				r.stop()
				r.start()
				time.Sleep(sealAge / 4)
			}); calls != 0 {
				t.Errorf("%d calls to /dc/data while idle", calls)
			}
			if calls := r.data.callsDuring(func() {
				for range flood * 20 {
					r.Audit(dc.AuditEvent{Who: dc.Principal{UID: 7, Node: 1}, Act: "read", Result: "denied"})
					time.Sleep(time.Second / 20)
				}
			}); calls == 0 || calls > most {
				t.Errorf("%d calls to /dc/data with %d nodes, want 1 to %d", calls, nodes, most)
			}
			r.act(1, 2) // which does not wait as refusals do
			r.others.Store(0)
			r.wantActs(true, 2)
		})
	}
}
