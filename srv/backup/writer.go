package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"filippo.io/age"

	"missingos/srv/backup/store"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

const lockRetry = time.Second

// WriterConfig says how to write to a repository.
type WriterConfig struct {
	// Cluster is the id of the cluster to back up. If it is empty, the repository must exist and can only be pruned.
	Cluster string
	// Path is the directory that the source has, or empty for the whole cluster. It is the same for all backups of a
	// repository.
	Path string
	// Recipients are age public keys, or files of them. They must be the same for all backups of a repository.
	Recipients []string
	// Wait is how long to wait for another writer to finish.
	Wait time.Duration
	// Rate limits the bytes per second that are read from the source; 0 is no limit.
	Rate int64
	// Full stores everything again instead of building on earlier backups.
	Full bool
	// Progress, if not nil, is updated by Create.
	Progress *Progress
	// Warn, if not nil, is told of damage that the writer works around.
	Warn func(message string)
	// Missing, if not nil, is told of each block that Create leaves out.
	Missing func(file.BlockID)
	// MayStart, if not nil, is asked before anything is written to a store that has no repository yet.
	MayStart func() error
	// FindWriters, if not nil, lists those that can store the source's blocks in place of this process.
	FindWriters func(context.Context) ([]PackWriter, error)
	// Writers is the most of them to use. With 1 this process stores everything, and 0 decides by the size.
	Writers int
}

// A Writer creates and prunes backups. It holds the store's lock until it is closed. Use it from one goroutine.
type Writer struct {
	repo       *Repository
	cfg        WriterConfig
	recipients []age.Recipient
	lock       store.Lock
	sizes      sizes
	warning    sync.Mutex // held while cfg.Warn runs
}

// OpenWriter locks the repository in a store, and creates it if the store is empty. If the store holds anything else,
// or backups of another cluster or for other recipients, it is refused before anything is written.
func OpenWriter(ctx context.Context, s store.Store, cfg WriterConfig) (_ *Writer, err error) {
	w := &Writer{cfg: cfg, sizes: defaultSizes}
	if w.cfg.Recipients, w.recipients, err = parseRecipients(cfg.Recipients); err != nil {
		return nil, err
	}
	if cfg.Progress == nil {
		w.cfg.Progress = new(Progress)
	}
	if err := w.open(ctx, s); err != nil {
		return nil, err
	}
	if w.repo == nil && cfg.MayStart != nil {
		if err := cfg.MayStart(); err != nil {
			return nil, err
		}
	}
	if w.lock, err = waitForLock(ctx, s, cfg.Wait); err != nil {
		return nil, err
	}
	if w.repo == nil {
		err = w.open(ctx, s) // another writer may have been first
	}
	if w.repo == nil && err == nil {
		w.repo = &Repository{store: s, config: config{rand.Text(), cfg.Cluster, w.cfg.Recipients, cfg.Path}}
		err = w.put(ctx, configName, &w.repo.config)
	}
	if err != nil {
		w.Close()
		return nil, err
	}
	return w, nil
}

// Close releases the lock.
func (w *Writer) Close() { w.lock.Unlock() }

// open sets repo, unless the store is empty and the repository is to be created.
func (w *Writer) open(ctx context.Context, s store.Store) error {
	r, err := Open(ctx, s, nil)
	refuse := func(format string, args ...any) error { return dc.Errorf(dc.Conflict, "", s.String(), format, args...) }
	switch creating := w.cfg.Cluster != ""; {
	case creating && errors.Is(err, dc.NotFound):
		return nil
	case creating && errors.Is(err, dc.NotEmpty):
		return fmt.Errorf("%w; name a new or empty directory", err)
	case err != nil:
		return err
	case !creating:
	case r.config.Cluster != w.cfg.Cluster:
		return refuse("holds backups of another cluster, %s, and this is %s; name a new or empty directory",
			r.config.Cluster, w.cfg.Cluster)
	case r.config.Path != w.cfg.Path:
		return refuse("holds backups of %s, not of %s; name a new or empty directory",
			cmp.Or(r.config.Path, "the whole cluster"), cmp.Or(w.cfg.Path, "the whole cluster"))
	case slices.Equal(r.config.Recipients, w.cfg.Recipients):
	case !r.Encrypted():
		return refuse("holds backups that are not encrypted; name a new or empty directory for encrypted ones")
	default:
		return refuse("holds encrypted backups, and all must have the same recipients; name a new or empty directory, "+
			"or use --encrypt-to %s", strings.Join(r.config.Recipients, " --encrypt-to "))
	}
	w.repo = r
	return nil
}

func waitForLock(ctx context.Context, s store.Store, wait time.Duration) (store.Lock, error) {
	for deadline := time.Now().Add(wait); ; {
		lock, err := s.Lock(ctx)
		if !errors.Is(err, dc.Busy) {
			return lock, err
		} else if !time.Now().Before(deadline) {
			return nil, fmt.Errorf("%w, also after %v; try again later, or raise --wait", err, wait)
		}
		// At random, so that two that withdrew from each other do not meet again.
		if !retry.Sleep(ctx, min(mathrand.N(lockRetry), time.Until(deadline))) {
			return nil, context.Cause(ctx)
		}
	}
}

func (w *Writer) put(ctx context.Context, name string, d document) error {
	text, err := w.encode(d)
	if err != nil {
		return err
	}
	return w.repo.store.Put(ctx, name, text)
}

// encode refuses a document that could not be read back.
func (w *Writer) encode(d document) ([]byte, error) {
	text, err := encodeDocument(d)
	if int64(len(text)) > w.sizes.documentBytes {
		return nil, dc.Errorf(dc.TooLarge, "backup", "", "the %s exceeds the format's limit of 4 GiB", d.kind())
	}
	return text, err
}

func (w *Writer) putCatalog(ctx context.Context, ids []string) error {
	return w.put(ctx, catalogName, &catalog{w.repo.config.ID, ids})
}

func (w *Writer) warn(format string, args ...any) {
	if w.cfg.Warn != nil {
		w.warning.Lock()
		defer w.warning.Unlock()
		w.cfg.Warn(fmt.Sprintf(format, args...))
	}
}

// checkpoint returns the manifest of an unfinished backup that is newer than all finished ones, or nil.
func (w *Writer) checkpoint(ctx context.Context, l *listing) (*Manifest, error) {
	if _, exists := l.sizes[checkpointName]; !exists {
		return nil, nil
	}
	m, err := w.repo.readManifestAt(ctx, checkpointName)
	if isDamage(err) {
		w.warn("%v; the unfinished backup is dropped", err)
		return nil, nil
	} else if err != nil || numberOf(m.ID) <= numberOf(l.find("")) {
		return nil, err
	}
	return m, nil
}
