package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"missingos/srv/backup/store"
	"missingos/srv/dc"
)

// Pruned is the result of Prune.
type Pruned struct {
	Removed    []string `json:"removed"` // ids of backups
	Kept       int      `json:"kept"`
	FreedBytes int64    `json:"freed_bytes"`
}

// Prune removes all but the newest keep backups, and the objects that neither those nor an unfinished backup need. It
// removes nothing if the newest backup is incomplete, or if the manifest of one that it should keep cannot be read.
// Manifests go before objects, so every backup that is listed after a crash is whole. It leaves foreign files alone.
func (w *Writer) Prune(ctx context.Context, keep int) (Pruned, error) {
	if keep < 1 {
		return Pruned{}, dc.Errorf(dc.Invalid, "", "", "at least one backup must be kept, not %d", keep)
	}
	l, err := w.repo.list(ctx)
	if err != nil {
		return Pruned{}, err
	}
	first, err := w.firstToKeep(ctx, l, keep)
	if err != nil {
		return Pruned{}, err
	}
	result, kept := Pruned{Removed: append([]string{}, l.backups[:first]...)}, l.backups[first:]
	garbage, err := w.findGarbage(ctx, l, kept)
	if isDamage(err) {
		return Pruned{}, fmt.Errorf("%w; nothing was removed: make a new backup first, and remove a manifest that is "+
			"damaged by hand", err)
	} else if err != nil {
		return Pruned{}, err
	}
	// A writer that takes over after this point builds only on what is kept, so it needs none of the garbage.
	if err := w.lock.Check(ctx); err != nil {
		return Pruned{}, err
	}
	var manifests []string
	for _, id := range result.Removed {
		manifests = append(manifests, manifestPrefix+id)
	}
	remove := func() error {
		if err := w.repo.store.Remove(ctx, manifests...); err != nil {
			return err
		}
		return w.repo.store.Remove(ctx, garbage...)
	}
	if len(manifests) == 0 && l.catalogErr == nil {
		err = remove()
	} else {
		err = w.shortenCatalog(ctx, kept, remove)
	}
	if err != nil {
		return Pruned{}, err
	}
	for _, name := range slices.Concat(manifests, garbage) {
		result.FreedBytes += l.sizes[name]
	}
	if store.KeepsRemoved(ctx, w.repo.store) {
		w.warn("%s keeps old versions, so what was pruned still takes space; make sure that a lifecycle rule of the "+
			"bucket expires noncurrent versions", w.repo.store)
	}
	result.Kept = len(kept)
	return result, nil
}

// firstToKeep returns the index of the oldest backup that stays. That is never after the last one that lacks no block
// and no object, since it may have the only copy of a block that later ones could not read.
func (w *Writer) firstToKeep(ctx context.Context, l *listing, keep int) (int, error) {
	first := max(len(l.backups)-keep, 0)
	for i, id := range slices.Backward(l.backups) {
		m, err := w.repo.readManifest(ctx, id)
		if err != nil && !isDamage(err) { // findGarbage reports damage
			return 0, err
		}
		if err != nil || m.MissingBlocks == 0 && w.repo.present(l, m.objects()...) == nil {
			return min(first, i), nil
		}
	}
	return 0, nil
}

// shortenCatalog calls remove when the catalog no longer lists the backups that go. A full disk has no room for the new
// catalog, so there is none until remove has made some.
func (w *Writer) shortenCatalog(ctx context.Context, kept []string, remove func() error) error {
	err := w.putCatalog(ctx, kept)
	if err == nil {
		return remove()
	} else if !errors.Is(err, dc.NoSpace) {
		return err
	}
	if err := w.repo.store.Remove(ctx, catalogName); err != nil {
		return err
	} else if err := remove(); err != nil {
		return err
	}
	return w.putCatalog(ctx, kept)
}

// findGarbage returns the objects and copies that neither the kept backups nor the checkpoint need.
func (w *Writer) findGarbage(ctx context.Context, l *listing, kept []string) ([]string, error) {
	newest := l.find("")
	if newest != "" && !slices.Contains(kept, newest) {
		return nil, dc.Errorf(dc.NotFound, "", w.repo.path(manifestPrefix+newest), "is missing")
	}
	garbage := maps.Clone(l.sizes)
	maps.DeleteFunc(garbage, func(name string, _ int64) bool {
		return !objectPattern.MatchString(name) && originalOf(name) == ""
	})
	spare := func(m *Manifest) {
		for _, o := range m.objects() {
			delete(garbage, o.Name)
			delete(garbage, copyOf(o.Name))
		}
	}
	for _, id := range kept {
		m, err := w.repo.readManifest(ctx, id)
		if err != nil {
			return nil, err
		}
		if err := w.repo.present(l, m.objects()...); err != nil && id == newest {
			return nil, err
		} else if err != nil {
			w.warn("%v; backup %s is kept, but cannot be restored", err, id)
		}
		spare(m)
		delete(garbage, copyOf(manifestPrefix+id))
	}
	m, err := w.checkpoint(ctx, l)
	if m != nil {
		spare(m)
	}
	return slices.Sorted(maps.Keys(garbage)), err
}
