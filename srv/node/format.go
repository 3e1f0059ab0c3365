package node

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/srv/tree"
	"missingos/srv/tree/builtin"
)

const (
	// formatFile has the cluster's format version, from when this node has learned that the cluster is finalized.
	formatFile = "format"
	// resolveEvery is how often a prepared node asks for the outcome while meta has no leader.
	resolveEvery = time.Second
)

// A format is this node's part in finalizing (docs/design/upgrades.md#finalizing). A node is prepared while the
// previous release refuses its directory although the gate is closed. It then asks for the outcome, and opens the gate
// or lets that release in again.
type format struct {
	directory *directory
	prepared  chan struct{} // holds a token when resolve has work

	mu       sync.Mutex // held while files are written
	store    tree.Store
	attempts int // counts the calls of prepare
}

func finalizedMap(m *dcpb.MetaMap) bool {
	return slices.ContainsFunc(m.GetGroups(), func(g *dcpb.MetaMapGroup) bool { return g.Format != "" })
}

// finalizedDir tells whether the node of dir has learned that the cluster is finalized.
func finalizedDir(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, formatFile))
	return err == nil
}

// saveFormat records that the cluster is finalized in the directory of a node that is not running.
func saveFormat(dir string) error {
	if err := builtin.RefuseOlder(dir); err != nil {
		return err
	}
	return writeFormatFile(dir)
}

func writeFormatFile(dir string) error {
	return pki.WriteFile(filepath.Join(dir, formatFile), []byte(dc.FormatVersion.String()+"\n"))
}

// openFormat opens the gate if the last run has, and refuses a directory that a later release has finalized.
func openFormat(d *directory, known *dcpb.MetaMap) (*format, error) {
	path := filepath.Join(d.dir, formatFile)
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, dc.Wrap(err, "read format version", path)
	}
	if v, ok := dc.ParseVersion(strings.TrimSpace(string(text))); ok && dc.FormatVersion.Before(v) {
		return nil, dc.Errorf(dc.Unsupported, "read format version", path,
			"the cluster is finalized and writes the formats of %s: install that version or a later one", v)
	}
	f := &format{directory: d, prepared: make(chan struct{}, 1)}
	d.finalized.Store(err == nil || finalizedMap(known))
	d.onFinalized = f.commit
	return f, nil
}

// start takes up where the last run has stopped. It must be called before the other methods.
func (f *format) start(store tree.Store) {
	f.store = store
	if f.directory.finalized.Load() {
		f.commit()
	} else if store.RefusesOlder() {
		f.prepared <- struct{}{}
	}
}

// prepare makes the previous release refuse the directory.
func (f *format) prepare() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.attempts++
	select {
	case f.prepared <- struct{}{}:
	default:
	}
	return f.store.RefuseOlder(true)
}

// commit opens the gate. It does so even if that cannot be recorded, because other nodes write the new formats already.
func (f *format) commit() {
	f.mu.Lock()
	defer f.mu.Unlock()
	d := f.directory
	err := f.store.RefuseOlder(true)
	if !finalizedDir(d.dir) {
		err = errors.Join(err, writeFormatFile(d.dir))
	}
	if err != nil {
		d.log.Warn("cannot record that the cluster is finalized; the next start tries again", "err", err)
	}
	if !d.finalized.Swap(true) {
		d.log.Info("the upgrade is finalized", "format", dc.FormatVersion.String())
		d.announce() // replicas may wait for an incarnation
	}
}

// resolve ends each prepared state, until ctx ends. outcome must wait for an attempt that is under way.
func (f *format) resolve(ctx context.Context, outcome func(context.Context) (finalized bool, err error)) {
	var retry <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-f.prepared:
		case <-retry:
		}
		retry = nil
		f.mu.Lock()
		attempt := f.attempts
		f.mu.Unlock()
		finalized, err := outcome(ctx)
		switch {
		case err == nil && finalized:
			f.commit()
		case err == nil || errors.Is(err, dc.Unsupported): // a node that runs the previous release was not prepared
			err = f.abort(attempt)
		}
		if err != nil && !f.directory.finalized.Load() {
			f.directory.log.Debug("the outcome of finalizing is not known yet", "err", err)
			retry = time.After(resolveEvery)
		}
	}
}

// abort lets the previous release use the directory again, unless a later attempt has prepared it.
func (f *format) abort(attempt int) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.attempts != attempt || f.directory.finalized.Load() {
		return nil
	}
	if err := f.store.RefuseOlder(false); err != nil {
		return err
	}
	f.directory.log.Info("the upgrade was not finalized; the previous release can run again")
	return nil
}

// formatVersion is the release whose formats the cluster writes.
func (d *directory) formatVersion() dc.Version {
	if d.finalized.Load() {
		return dc.FormatVersion
	}
	if oldest := d.oldest.Load(); oldest != nil && oldest.version.Before(dc.PreviousFormatVersion) {
		return oldest.version
	}
	return dc.PreviousFormatVersion
}
