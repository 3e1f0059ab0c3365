package backup

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"filippo.io/age"

	"missingos/srv/backup/store"
	"missingos/srv/dc"
)

// The least that is requested at a time.
const (
	readAheadBytes    = dc.MiB
	documentReadBytes = 32 * dc.KiB
)

// A Repository reads the backups in a store. Its methods are safe for concurrent use.
type Repository struct {
	store      store.Store
	config     config
	identities []age.Identity
}

// Open opens the repository in a store. Identities are needed only to read the content of encrypted backups. The error
// is dc.NotFound if the store is empty.
func Open(ctx context.Context, s store.Store, identities []age.Identity) (*Repository, error) {
	r := &Repository{store: s, identities: identities}
	err := r.readDocument(ctx, configName, &r.config)
	if errors.Is(err, dc.NotFound) {
		listErr := s.List(ctx, func(name string, _ int64) error {
			return dc.Errorf(dc.NotEmpty, "", s.String(),
				"is not a backup destination: it contains %q, but no file %q", name, configName)
		})
		if listErr == nil {
			return nil, dc.Errorf(dc.NotFound, "", s.String(), "has no backups: it is empty or does not exist")
		}
		// Another process may have created the repository just now.
		if err = r.readDocument(ctx, configName, &r.config); errors.Is(err, dc.NotFound) {
			err = listErr
		}
	}
	if err == nil {
		return r, nil
	}
	if !errors.Is(err, dc.Corrupt) && !errors.Is(err, dc.NotEmpty) {
		return nil, err
	}
	if r.readDocument(ctx, configCopyName, &r.config) == nil {
		err = dc.Errorf(dc.Corrupt, "", "", "%w; to repair that, copy %s to %s", err, configCopyName, configName)
	}
	return nil, err
}

// Encrypted tells whether the repository's backups are encrypted.
func (r *Repository) Encrypted() bool { return len(r.config.Recipients) > 0 }

// ID tells the repository from any other, also of the same cluster.
func (r *Repository) ID() string { return r.config.ID }

// Path returns [Manifest.Path] of all its backups.
func (r *Repository) Path() string { return r.config.Path }

// Recipients returns the public keys that the backups are encrypted to.
func (r *Repository) Recipients() []string { return slices.Clone(r.config.Recipients) }

// List calls fn for each backup, the oldest first. If a backup cannot be restored, because its manifest is unreadable
// or an object is missing or of the wrong size, problem says why, and m may hold only the ID.
func (r *Repository) List(ctx context.Context, fn func(m *Manifest, problem error) error) error {
	l, err := r.list(ctx)
	if err != nil {
		return err
	}
	for _, id := range l.known() {
		m, problem := r.readManifest(ctx, id)
		if problem == nil {
			problem = r.present(l, m.objects()...)
		} else if !isDamage(problem) && !errors.Is(problem, dc.Unsupported) {
			return problem
		} else {
			m = &Manifest{ID: id, Path: r.config.Path}
		}
		if problem != nil && r.pruned(ctx, id) {
			continue
		} else if advice := l.hasCopy(problem); advice != "" {
			problem = fmt.Errorf("%w%s", problem, advice)
		}
		if err := fn(m, problem); err != nil {
			return err
		}
	}
	return nil
}

// A listing is what a repository held at one time.
type listing struct {
	sizes      map[string]int64
	backups    []string // the ids of the manifests, the oldest first
	catalog    []string
	catalogErr error // if the catalog is damaged or missing
}

// list reads the catalog first and the objects last. A writer goes the other way, so whatever is named here existed.
func (r *Repository) list(ctx context.Context) (*listing, error) {
	l := &listing{sizes: map[string]int64{}}
	if l.catalog, l.catalogErr = r.readCatalog(ctx); l.catalogErr != nil && !isDamage(l.catalogErr) {
		return nil, l.catalogErr
	}
	err := r.store.List(ctx, func(name string, size int64) error {
		l.sizes[name] = size
		if id, ok := strings.CutPrefix(name, manifestPrefix); ok && numberOf(id) > 0 {
			l.backups = append(l.backups, id)
		}
		return nil
	})
	slices.SortFunc(l.backups, compareIDs)
	return l, err
}

func compareIDs(a, b string) int {
	return cmp.Or(cmp.Compare(numberOf(a), numberOf(b)), cmp.Compare(a, b))
}

// known returns the ids of the backups that exist or should exist, the oldest first.
func (l *listing) known() []string {
	ids := slices.Concat(l.backups, l.catalog)
	slices.SortFunc(ids, compareIDs)
	return slices.Compact(ids)
}

// find returns the id of the backup with the given id or number, or for "" of the newest. It is "" if there is none.
func (l *listing) find(name string) string {
	number, _ := strconv.Atoi(name) // 0 if it is none
	for _, id := range slices.Backward(l.known()) {
		if name == "" || name == id || number == numberOf(id) {
			return id
		}
	}
	return ""
}

// present checks that objects are listed with their sizes.
func (r *Repository) present(l *listing, objects ...Object) error {
	for _, o := range objects {
		if size, ok := l.sizes[o.Name]; !ok {
			return dc.Errorf(dc.NotFound, "", r.path(o.Name), "is missing")
		} else if size < o.Size {
			return dc.Errorf(dc.Corrupt, "", r.path(o.Name), "is truncated: it has %d of %d bytes", size, o.Size)
		} else if size > o.Size {
			return dc.Errorf(dc.Corrupt, "", r.path(o.Name), "is damaged: it has %d bytes instead of %d", size, o.Size)
		}
	}
	return nil
}

// pruned tells whether a backup has been removed on purpose, as may happen while it is read.
func (r *Repository) pruned(ctx context.Context, id string) bool {
	_, err := r.store.ReadAt(ctx, manifestPrefix+id, make([]byte, 1), 0)
	if !errors.Is(err, dc.NotFound) {
		return false
	}
	ids, err := r.readCatalog(ctx)
	return err == nil && !slices.Contains(ids, id)
}

func (r *Repository) readCatalog(ctx context.Context) ([]string, error) {
	var c catalog
	if err := r.readDocument(ctx, catalogName, &c); err != nil {
		return nil, err
	} else if c.Repository != r.config.ID {
		return nil, dc.Errorf(dc.Corrupt, "", r.path(catalogName), "is foreign: it is from another destination")
	} else if slices.ContainsFunc(c.Backups, func(id string) bool { return numberOf(id) == 0 }) {
		return nil, r.damaged(catalogName, errMalformed)
	}
	return c.Backups, nil
}

func (r *Repository) readManifest(ctx context.Context, id string) (*Manifest, error) {
	m, err := r.readManifestAt(ctx, manifestPrefix+id)
	if err == nil && m.ID != id {
		return nil, dc.Errorf(dc.Corrupt, "", r.path(manifestPrefix+id), "is foreign: it describes backup %s", m.ID)
	}
	return m, err
}

func (r *Repository) readManifestAt(ctx context.Context, name string) (*Manifest, error) {
	m := new(Manifest)
	if err := r.readDocument(ctx, name, m); err != nil {
		return nil, err
	} else if m.Repository != r.config.ID {
		return nil, dc.Errorf(dc.Corrupt, "", r.path(name),
			"is foreign: it is from another destination, made by cluster %s", m.Cluster)
	}
	return m, nil
}

func (r *Repository) readDocument(ctx context.Context, name string, d document) (err error) {
	for range 3 { // a large catalog or checkpoint may be replaced between the requests that read it
		var text []byte
		text, err = io.ReadAll(io.LimitReader(r.openObject(ctx, name, documentReadBytes), maxDocumentBytes))
		if err != nil {
			return err
		}
		if err = decodeDocument(text, d); err == nil || len(text) < documentReadBytes {
			break
		}
	}
	if errors.Is(err, dc.Unsupported) {
		return dc.Errorf(dc.Unsupported, "", r.path(name), "%w", err)
	} else if err != nil {
		return r.damaged(name, err)
	}
	return nil
}

// openObject reads an object from its start, in requests of at least bufferBytes.
func (r *Repository) openObject(ctx context.Context, name string, bufferBytes int) io.Reader {
	offset, ended := int64(0), false
	return bufio.NewReaderSize(readerFunc(func(p []byte) (int, error) {
		if ended {
			return 0, io.EOF
		}
		n, err := r.store.ReadAt(ctx, name, p, offset)
		offset, ended = offset+int64(n), n < len(p)
		return n, err
	}), bufferBytes)
}

type readerFunc func(p []byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

func (r *Repository) path(name string) string { return r.store.String() + "/" + name }

// damaged names an object whose bytes are not what was written.
func (r *Repository) damaged(name string, cause error) error {
	switch cause {
	case errTruncated:
		return dc.Errorf(dc.Corrupt, "", r.path(name), "is truncated or damaged: %w", cause)
	case errChecksum, errForeign:
		return dc.Errorf(dc.Corrupt, "", r.path(name), "is damaged or foreign: %w", cause)
	}
	return dc.Errorf(dc.Corrupt, "", r.path(name), "is damaged: %w", cause)
}

// isDamage tells an object that is damaged or missing from a store that cannot be read.
func isDamage(err error) bool { return errors.Is(err, dc.Corrupt) || errors.Is(err, dc.NotFound) }
