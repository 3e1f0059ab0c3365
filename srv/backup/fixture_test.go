package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"filippo.io/age"

	"missingos/srv/backup/store"
	"missingos/srv/cut"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

var errKilled = errors.New("killed")

// A memory is a store that can be made to fail.
type memory struct {
	mu      sync.Mutex
	objects map[string][]byte
	written int
	limit   int // on the size; 0 for none
	locked  bool
	lost    bool              // the lock
	changes int               // that succeed before all fail; negative for no limit
	onPut   func(name string) // called with mu held
	onRead  func(name string) // called without it
}

func newMemory() *memory { return &memory{objects: map[string][]byte{}, changes: -1} }

func (m *memory) clone() *memory { return &memory{objects: maps.Clone(m.objects), changes: -1} }

func (m *memory) String() string { return "dest" }

func (m *memory) Put(_ context.Context, name string, data []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.changes == 0 {
		return errKilled
	}
	if m.limit > 0 && m.size()+len(data) > m.limit {
		return dc.NoSpace
	}
	if _, exists := m.objects[name]; exists && strings.Contains(name, "/") {
		return fmt.Errorf("%s is overwritten", name)
	}
	m.objects[name], m.written, m.changes = bytes.Clone(data), m.written+len(data), m.changes-1
	if m.onPut != nil {
		m.onPut(name)
	}
	return nil
}

func (m *memory) ReadAt(_ context.Context, name string, p []byte, offset int64) (int, error) {
	if m.onRead != nil {
		m.onRead(name)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	data, ok := m.objects[name]
	if !ok {
		return 0, dc.Errorf(dc.NotFound, "", "dest/"+name, "is missing")
	}
	return copy(p, data[min(int(offset), len(data)):]), nil
}

func (m *memory) List(_ context.Context, fn func(string, int64) error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(m.objects)) {
		if err := fn(name, int64(len(m.objects[name]))); err != nil {
			return err
		}
	}
	return nil
}

func (m *memory) Remove(_ context.Context, names ...string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, name := range names {
		if m.changes == 0 {
			return errKilled
		}
		m.changes--
		delete(m.objects, name)
	}
	return nil
}

func (m *memory) Lock(context.Context) (store.Lock, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.locked {
		return nil, dc.Busy
	}
	m.locked = true
	return m, nil
}

func (m *memory) Check(context.Context) error {
	if m.lost {
		return dc.Stale
	}
	return nil
}

func (m *memory) Unlock() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.locked = false
}

func (m *memory) size() (n int) {
	for _, data := range m.objects {
		n += len(data)
	}
	return n
}

// A cluster is a Source.
type cluster struct {
	rows   map[dc.GroupID]map[string]string
	blocks map[file.BlockID][]byte
	secret string
	random *rand.ChaCha8
	seq    uint64
	read   atomic.Int64 // bytes of blocks
}

func newCluster() *cluster {
	return &cluster{
		rows: map[dc.GroupID]map[string]string{1: {}, 2: {}}, blocks: map[file.BlockID][]byte{},
		secret: "secret", random: rand.NewChaCha8([32]byte{}),
	}
}

func (c *cluster) clone() *cluster {
	d := &cluster{rows: map[dc.GroupID]map[string]string{}, blocks: maps.Clone(c.blocks), secret: c.secret}
	for g, rows := range c.rows {
		d.rows[g] = maps.Clone(rows)
	}
	return d
}

func (c *cluster) noise(n int) []byte {
	b := make([]byte, n)
	_, _ = c.random.Read(b)
	return b
}

func rowKey(i int) string { return fmt.Sprintf("row-%08d", i) }

// setRows gives new values to the rows from, from+step, ... below to.
func (c *cluster) setRows(g dc.GroupID, from, to, step, valueBytes int) {
	for i := from; i < to; i += step {
		c.rows[g][rowKey(i)] = string(c.noise(valueBytes))
	}
}

func (c *cluster) addBlocks(n, size int) (ids []file.BlockID) {
	for range n {
		c.seq++
		ids = append(ids, file.BlockID{Node: uint32(c.seq%3 + 1), Boot: 1, Seq: c.seq})
		c.blocks[ids[len(ids)-1]] = c.noise(size)
	}
	return ids
}

func (c *cluster) describe() Cut {
	from := Cut{Cluster: "c1", Version: "0.12", Time: time.Unix(1e9, 0), Secret: []byte(c.secret)}
	for _, g := range slices.Sorted(maps.Keys(c.rows)) {
		from.Groups = append(from.Groups, cut.Group{ID: g, Name: fmt.Sprint("kv/", uint64(g)), Kind: "kv", Index: 7})
	}
	return from
}

func (c *cluster) Rows(_ context.Context, g dc.GroupID, _ []byte, fn func(cut.Row) error) error {
	for _, key := range slices.Sorted(maps.Keys(c.rows[g])) {
		if err := fn(cut.Row{Key: []byte(key), Meta: key[len(key)-1] % 3, Value: []byte(c.rows[g][key])}); err != nil {
			return err
		}
	}
	return nil
}

func (c *cluster) Blocks(_ context.Context, fn func(cut.Block) error) error {
	for _, id := range slices.SortedFunc(maps.Keys(c.blocks), file.BlockID.Compare) {
		if err := fn(cut.Block{ID: id, Size: len(c.blocks[id])}); err != nil {
			return err
		}
	}
	return nil
}

func (c *cluster) ReadBlock(_ context.Context, b cut.Block) ([]byte, error) {
	c.read.Add(int64(b.Size))
	return c.blocks[b.ID], nil
}

func (c *cluster) Release(dc.GroupID) {}

// A fixture backs up a cluster to a store in memory.
type fixture struct {
	*testing.T
	*cluster
	store      *memory
	cfg        WriterConfig
	identities []age.Identity
	warnings   []string
}

func newFixture(t *testing.T, encrypted bool) *fixture {
	f := &fixture{T: t, cluster: newCluster(), store: newMemory(), cfg: WriterConfig{Cluster: "c1"}}
	if encrypted {
		id := newIdentity(t)
		f.identities, f.cfg.Recipients = []age.Identity{id}, []string{id.Recipient().String()}
	}
	return f
}

func newIdentity(t *testing.T) *age.X25519Identity {
	//lint:ignore SA1019 backups may have X25519 keys
	id, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	return id
}

// fork returns a fixture with a copy of the store.
func (f *fixture) fork() *fixture {
	return &fixture{T: f.T, cluster: f.cluster, store: f.store.clone(), cfg: f.cfg, identities: f.identities}
}

func (f *fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) tryCreate() (*Manifest, error) { return f.createFrom(f.cluster) }

func (f *fixture) createFrom(source Source) (*Manifest, error) {
	f.cfg.Warn = func(message string) { f.warnings = append(f.warnings, message) }
	w, err := OpenWriter(f.Context(), f.store, f.cfg)
	if err != nil {
		return nil, err
	}
	defer w.Close()
	return w.Create(f.Context(), f.describe(), source)
}

// create makes a backup, checks that it reads back, and returns it with the number of bytes that were written.
func (f *fixture) create() (m *Manifest, written int) {
	f.Helper()
	before := f.store.written
	m, err := f.tryCreate()
	f.must(err)
	f.must(f.compare("", f.cluster))
	return m, f.store.written - before
}

func (f *fixture) prune(keep int) (Pruned, error) {
	w, err := OpenWriter(f.Context(), f.store, WriterConfig{})
	if err != nil {
		return Pruned{}, err
	}
	defer w.Close()
	return w.Prune(f.Context(), keep)
}

// compare reads a backup. It ends the test if that succeeds with other content than want has.
func (f *fixture) compare(name string, want *cluster) error {
	f.Helper()
	r, err := Open(f.Context(), f.store, f.identities)
	if err != nil {
		return err
	}
	b, err := r.Backup(f.Context(), name)
	if err != nil {
		return err
	}
	for _, g := range b.Groups {
		var rows []cut.Row
		err := b.Rows(f.Context(), g.ID, func(row cut.Row) error { rows = append(rows, row); return nil })
		if err != nil {
			return err
		}
		if len(rows) != len(want.rows[g.ID]) || g.Rows.Count != int64(len(rows)) {
			f.Fatalf("%s has %d rows and says %d, want %d", g.Name, len(rows), g.Rows.Count, len(want.rows[g.ID]))
		}
		for i, row := range rows {
			if value, ok := want.rows[g.ID][string(row.Key)]; !ok || value != string(row.Value) ||
				row.Meta != row.Key[len(row.Key)-1]%3 || i > 0 && bytes.Compare(rows[i-1].Key, row.Key) >= 0 {
				f.Fatalf("row %q of %s is wrong or out of order", row.Key, g.Name)
			}
		}
	}
	var count, size int64
	err = b.Blocks(f.Context(), func(id file.BlockID, data []byte) error {
		if count, size = count+1, size+int64(len(data)); !bytes.Equal(data, want.blocks[id]) {
			f.Errorf("block %s is wrong", id)
		}
		return nil
	})
	if err == nil && (len(b.Groups) != len(want.rows) || count != int64(len(want.blocks)) ||
		count != b.BlockCount || size != b.BlockBytes) {
		f.Fatalf("got %d groups and %d blocks, want %d and %d", len(b.Groups), count, len(want.rows), len(want.blocks))
	}
	return err
}

// verify returns all that Verify complains of.
func (f *fixture) verify(identities []age.Identity) string {
	r, err := Open(f.Context(), f.store, identities)
	if err != nil {
		return err.Error()
	}
	report, err := r.Verify(f.Context(), nil)
	if err != nil {
		return err.Error()
	}
	if report.Content != (len(identities) > 0 || !r.Encrypted()) {
		f.Errorf("the report says that checking the content is %v", report.Content)
	}
	return strings.Join(report.Problems, "\n")
}

func (f *fixture) mustVerify() {
	f.Helper()
	if problems := f.verify(f.identities); problems != "" {
		f.Fatal(problems)
	}
}

func plainAndEncrypted(t *testing.T, test func(f *fixture)) {
	t.Run("plain", func(t *testing.T) { test(newFixture(t, false)) })
	t.Run("encrypted", func(t *testing.T) { test(newFixture(t, true)) })
}
