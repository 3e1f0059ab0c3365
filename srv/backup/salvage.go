package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"filippo.io/age"

	"missingos/srv/backup/store"
	"missingos/srv/dc"
)

// A Choice says which backup to restore, and what to do about damage.
type Choice struct {
	Name    string // as for [Repository.Backup]
	Salvage bool   // as for [Repository.Salvage]
	// Part says that only a part will be read, so missing objects matter only when they are needed.
	Part bool
	// Warn, if not nil, is told once of each damaged file of rows or of the index, and of each damaged document.
	Warn func(message string)
}

// OpenBackup opens a repository and one of its backups. When it salvages, it does without the file "repository".
func OpenBackup(ctx context.Context, s store.Store, identities []age.Identity, c Choice) (*Backup, error) {
	r, err := Open(ctx, s, identities)
	if errors.Is(err, dc.Corrupt) || errors.Is(err, dc.NotEmpty) {
		switch guessed, ok := guessConfig(ctx, s); {
		case ok && c.Salvage:
			c.warn(err.Error())
			r, err = &Repository{store: s, config: guessed, identities: identities}, nil
		case ok:
			err = fmt.Errorf("%w; --salvage does without it", err)
		}
	}
	if err != nil {
		return nil, err
	}
	return r.open(ctx, c)
}

func (c Choice) warn(message string) {
	if c.Warn != nil {
		c.Warn(message)
	}
}

// guessConfig returns the copy of the config, or else what the newest manifest tells of it.
func guessConfig(ctx context.Context, s store.Store) (c config, ok bool) {
	r := &Repository{store: s}
	if r.readDocument(ctx, configCopyName, &c) == nil {
		return c, true
	}
	l, err := r.list(ctx)
	if err != nil {
		return c, false
	}
	for _, id := range slices.Backward(l.backups) {
		if m := new(Manifest); r.readDocument(ctx, manifestPrefix+id, m) == nil {
			return config{ID: m.Repository, Cluster: m.Cluster, Path: m.Path, Recipients: []string{"unknown"}}, true
		}
	}
	return c, false
}

// manifestToRestore reads a manifest, or else its copy. It never takes that of another backup.
func (r *Repository) manifestToRestore(ctx context.Context, l *listing, id string, c Choice) (*Manifest, error) {
	m, damage := r.readManifest(ctx, id)
	if !isDamage(damage) || r.pruned(ctx, id) {
		return m, damage
	}
	m, err := r.readManifestAt(ctx, copyOf(manifestPrefix+id))
	if err == nil && m.ID == id {
		c.warn(damage.Error() + "; its copy is used")
		return m, nil
	} else if err != nil && !isDamage(err) {
		return nil, err
	}
	if m := r.correctedManifest(ctx, id); m != nil {
		c.warn(damage.Error() + "; one flipped bit explains that, and is corrected")
		return m, nil
	}
	return nil, fmt.Errorf("%w; not even --salvage can read a backup without its manifest; %s",
		damage, r.alternative(ctx, l, func(m *Manifest) bool { return m.ID != id }))
}

func (r *Repository) correctedManifest(ctx context.Context, id string) *Manifest {
	from := r.openObject(ctx, manifestPrefix+id, documentReadBytes)
	text, err := io.ReadAll(io.LimitReader(from, maxCorrectedBytes+1))
	m := new(Manifest)
	if err != nil || !correctBit(ctx, text, func() bool { return decodeDocument(text, m) == nil }) ||
		m.ID != id || m.Repository != r.config.ID {
		return nil
	}
	return m
}

// alternative names the newest backup that is acceptable, and whose objects are all there.
func (r *Repository) alternative(ctx context.Context, l *listing, acceptable func(*Manifest) bool) string {
	for _, id := range slices.Backward(l.backups) {
		if m, err := r.readManifest(ctx, id); err == nil && acceptable(m) && r.present(l, m.objects()...) == nil {
			return "the newest backup that is not known to be damaged is " + id + ", for --backup"
		}
	}
	return "there is no other backup here without that damage"
}

// presentOrCopied is [Repository.present] for the objects that a restore cannot do without.
func (r *Repository) presentOrCopied(l *listing, m *Manifest) error {
	for _, o := range m.objects() {
		if err := r.present(l, o); err != nil && l.sizes[copyOf(o.Name)] != o.Size {
			return err
		}
	}
	return nil
}

// findings are what the readers of one backup have found out.
type findings struct {
	choice Choice

	mu      sync.Mutex
	damaged map[string]bool // objects of rows and of the index

	rebuilding sync.Mutex
	rebuilt    *rebuiltIndex
}

func (b *Backup) noteDamage(name string, cause error) {
	b.found.mu.Lock()
	defer b.found.mu.Unlock()
	if !b.found.damaged[name] {
		b.found.damaged[name] = true
		b.found.choice.warn(cause.Error())
	}
}

// Alternative is advice that names the newest backup which needs none of the damaged rows that have been met.
func (b *Backup) Alternative(ctx context.Context) string {
	l, err := b.repo.list(ctx)
	if err != nil {
		return "`dcctl backup verify` tells which other backups are whole"
	}
	return b.repo.alternative(ctx, l, func(m *Manifest) bool {
		b.found.mu.Lock()
		defer b.found.mu.Unlock()
		return m.ID != b.ID && !slices.ContainsFunc(m.objects(), func(o Object) bool { return b.found.damaged[o.Name] })
	})
}

// refuse is the error for damage that a restore without --salvage needs.
func refuse(damage error) error {
	return fmt.Errorf("%w; --salvage restores the rest, and names what is missing", damage)
}

// hasCopy is advice to add to the problem of a backup.
func (l *listing) hasCopy(problem error) string {
	if e, ok := errors.AsType[*dc.Error](problem); ok {
		for _, prefix := range []string{manifestPrefix, objectPrefix} {
			if i := strings.LastIndex(e.Path, prefix); i >= 0 && l.sizes[copyOf(e.Path[i:])] > 0 {
				return "; a restore uses its copy"
			}
		}
	}
	return ""
}
