package node

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/srv/tree"
	"missingos/srv/tree/builtin"
)

const (
	// formatFile has the cluster's format version, from when this node has learned that the cluster is finalized.
	formatFile = "format"
	// preparedFrom is in formatFile while the node is prepared, as in "0.16.0-prepared-from-0.15.0". An earlier
	// release finds a version there that is later than its own, and refuses the directory.
	preparedFrom = "-prepared-from-"
	// resolveEvery is how often a prepared node asks for the outcome while meta has no leader.
	resolveEvery = time.Second
)

// A format is this node's part in finalizing (docs/design/upgrades.md#finalizing). A node is prepared for a format
// version while earlier releases refuse its directory although the gate is closed. It then asks for the outcome, and
// opens the gate or lets those releases in again.
type format struct {
	directory *directory
	prepared  chan struct{} // holds a token when resolve has work

	mu          sync.Mutex // held while files are written
	store       tree.Store
	attempts    int        // counts the calls of prepare
	preparedFor dc.Version // zero if the node is not prepared
}

// parseFormat reads a format version as meta has it. A cluster that has never been finalized has none.
func parseFormat(text string) dc.Version {
	if v, ok := dc.ParseVersion(text); ok {
		return v
	}
	return format011
}

func formatOfMap(m *dcpb.MetaMap) dc.Version {
	for _, g := range m.GetGroups() {
		if g.Format != "" {
			return parseFormat(g.Format)
		}
	}
	return format011
}

func later(a, b dc.Version) dc.Version {
	if a.Before(b) {
		return b
	}
	return a
}

// saveFormat records the cluster's format version in the directory of a node that is not running.
func saveFormat(dir string, v dc.Version) error {
	if v.Before(format012) {
		return nil
	}
	if err := builtin.RefuseOlder(dir); err != nil {
		return err
	}
	return writeFormatFile(dir, v, dc.Version{})
}

func readFormatFile(dir string) (current, preparedFor dc.Version, err error) {
	path := filepath.Join(dir, formatFile)
	content, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return format011, dc.Version{}, nil
	} else if err != nil {
		return current, preparedFor, dc.Wrap(err, "read format version", path)
	}
	first, from, prepared := strings.Cut(strings.TrimSpace(string(content)), preparedFrom)
	v := later(parseFormat(first), format012) // even a damaged file shows that much
	switch {
	case dc.FormatVersion.Before(v):
		return current, preparedFor, dc.Errorf(dc.Unsupported, "read format version", path,
			"the cluster is finalized and writes the formats of %s: install that version or a later one", v)
	case prepared:
		return parseFormat(from), v, nil
	}
	return v, dc.Version{}, nil
}

func writeFormatFile(dir string, current, preparedFor dc.Version) error {
	path, text := filepath.Join(dir, formatFile), current.String()+"\n"
	switch {
	case later(current, format012).Before(preparedFor):
		text = preparedFor.String() + preparedFrom + text
	case current.Before(format012): // to 0.12, any file means that the cluster is finalized
		if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	if old, _ := os.ReadFile(path); string(old) == text {
		return nil
	}
	return pki.WriteFile(path, []byte(text))
}

// openFormat opens the gates that the last run has, and refuses a directory that a later release has finalized.
func openFormat(d *directory, known *dcpb.MetaMap) (*format, error) {
	current, preparedFor, err := readFormatFile(d.dir)
	if err != nil {
		return nil, err
	}
	current = later(current, formatOfMap(known))
	f := &format{directory: d, prepared: make(chan struct{}, 1), preparedFor: preparedFor}
	d.format.Store(&current)
	d.onFinalized = f.commit
	return f, nil
}

// start takes up where the last run has stopped. It must be called before the other methods.
func (f *format) start(store tree.Store) {
	f.store = store
	if store.RefusesOlder() {
		f.preparedFor = later(f.preparedFor, format012)
	}
	current := f.directory.finalizedTo()
	f.commit(current)
	if current.Before(f.preparedFor) {
		f.prepared <- struct{}{}
	}
}

// recordLocked makes the releases before current and before f.preparedFor refuse the directory, and no others. The
// mark of the store keeps 0.11 out, and the file later releases.
func (f *format) recordLocked(current dc.Version) error {
	return errors.Join(
		f.store.RefuseOlder(format011.Before(later(current, f.preparedFor))),
		writeFormatFile(f.directory.dir, current, f.preparedFor))
}

// prepare makes the releases before v refuse the directory.
func (f *format) prepare(v dc.Version) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.attempts++
	f.preparedFor = later(f.preparedFor, v)
	chans.Wake(f.prepared)
	return f.recordLocked(f.directory.finalizedTo())
}

// commit opens the gates up to v. It does so even if that cannot be recorded, because other nodes write the new formats
// already.
func (f *format) commit(v dc.Version) {
	f.mu.Lock()
	defer f.mu.Unlock()
	d := f.directory
	before := d.finalizedTo()
	v = later(v, before)
	if err := f.recordLocked(v); err != nil {
		d.log.Warn("cannot record that the cluster is finalized; the next start tries again", "err", err)
	}
	if v != before {
		d.format.Store(&v)
		d.log.Info("the upgrade is finalized", "format", v.String())
		d.announce() // replicas may wait for an incarnation
	}
}

// resolve ends each prepared state, until ctx ends. outcome tells the cluster's format version, and must wait for an
// attempt that is under way.
func (f *format) resolve(ctx context.Context, outcome func(context.Context) (format string, err error)) {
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
		format, err := outcome(ctx)
		if err == nil || errors.Is(err, dc.Unsupported) { // a node that runs 0.11 was not prepared
			f.commit(parseFormat(format))
			err = f.abort(attempt)
		}
		if err != nil && f.directory.finalizedTo().Before(dc.FormatVersion) {
			f.directory.log.Debug("the outcome of finalizing is not known yet", "err", err)
			retry = time.After(resolveEvery)
		}
	}
}

// abort lets the previous release use the directory again, unless the cluster is finalized or a later attempt has
// prepared the node.
func (f *format) abort(attempt int) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	current, preparedFor := f.directory.finalizedTo(), f.preparedFor
	if f.attempts != attempt || !current.Before(preparedFor) {
		return nil
	}
	f.preparedFor = dc.Version{}
	if err := f.recordLocked(current); err != nil {
		f.preparedFor = preparedFor
		return err
	}
	f.directory.log.Info("the upgrade was not finalized; the previous release can run again")
	return nil
}

// finalizedTo is the latest format version that this node knows the cluster to have.
func (d *directory) finalizedTo() dc.Version {
	if v := d.format.Load(); v != nil {
		return *v
	}
	return format011
}

// formatVersion is the release whose formats the cluster writes.
func (d *directory) formatVersion() dc.Version {
	v := d.finalizedTo()
	if oldest := d.oldest.Load(); v == format011 && oldest != nil && oldest.version.Before(v) {
		return oldest.version
	}
	return v
}
