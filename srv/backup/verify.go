package backup

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"missingos/srv/dc"
)

// A Report is the result of Verify. All is well if Problems is empty.
type Report struct {
	Backups []Verdict `json:"backups"`
	// Problems names each file that is damaged, truncated, missing or foreign.
	Problems []string `json:"problems"`
	// Content tells whether the content was checked too. Without a key, only the checksums of encrypted data are.
	Content bool  `json:"content_checked"`
	Objects int   `json:"objects"`
	Bytes   int64 `json:"bytes"`
}

// A Verdict says whether one backup can be restored.
type Verdict struct {
	ID      string `json:"id"`
	Problem string `json:"problem,omitempty"` // the first that was found
	// MissingBlocks is that of its [Manifest].
	MissingBlocks int64 `json:"missing_blocks,omitzero"`
}

// A verification is one run of Verify.
type verification struct {
	*Repository
	report   Report
	progress *Progress
	listing  *listing
	objects  map[string]*checkedObject
	checked  map[[sha256.Size]byte]bool // layers and sequences of rows, which backups share
	noted    map[string]bool
}

type checkedObject struct {
	Object
	frames []uint32 // their offsets, which have 32 bits in the index too
	err    error
}

// hasFrame tells whether a frame of an intact object begins and ends there.
func (o *checkedObject) hasFrame(at frameLocation) bool {
	i, found := slices.BinarySearch(o.frames, uint32(at.offset))
	end := o.Size
	if i+1 < len(o.frames) {
		end = int64(o.frames[i+1])
	}
	return found && at.offset+int64(at.length) == end
}

// Verify reads every object, and checks that every backup is complete. Damage is in the report. The error is for a
// store that cannot be read, a wrong identity or a newer format. It can run beside a writer. progress may be nil.
func (r *Repository) Verify(ctx context.Context, progress *Progress) (Report, error) {
	l, err := r.list(ctx)
	if err != nil {
		return Report{}, err
	}
	if progress == nil {
		progress = new(Progress)
	}
	v := &verification{
		Repository: r, progress: progress, listing: l, objects: map[string]*checkedObject{},
		checked: map[[sha256.Size]byte]bool{}, noted: map[string]bool{},
		report: Report{Backups: []Verdict{}, Problems: []string{}, Content: !r.Encrypted() || len(r.identities) > 0},
	}
	if err := v.checkDocuments(ctx); err != nil {
		return Report{}, err
	}
	if err := v.checkObjects(ctx); err != nil {
		return Report{}, err
	}
	for _, id := range l.known() {
		verdict := Verdict{ID: id}
		if err := v.checkBackup(ctx, &verdict); isDamage(err) {
			if r.pruned(ctx, id) {
				continue
			}
			verdict.Problem = err.Error() + l.hasCopy(err)
			v.note(err)
		} else if err != nil {
			return Report{}, err
		}
		v.report.Backups = append(v.report.Backups, verdict)
	}
	if len(v.report.Backups) == 0 && len(l.known()) > 0 {
		return Report{}, dc.Errorf(dc.Stale, "", r.store.String(),
			"its backups were pruned while they were read; run the command again for the newer ones")
	} else if len(v.report.Backups) == 0 {
		v.note(dc.Errorf(dc.NotFound, "", r.store.String(), "has no finished backup"))
	}
	return v.report, nil
}

func (v *verification) note(problem error) {
	if text := problem.Error(); !v.noted[text] {
		v.noted[text], v.report.Problems = true, append(v.report.Problems, text)
	}
}

// checkDocuments checks all that is neither an object nor a backup, and the identity before the long part begins.
func (v *verification) checkDocuments(ctx context.Context) error {
	_, err := v.readManifestAt(ctx, checkpointName)
	if errors.Is(err, dc.NotFound) {
		err = nil
	}
	errs := []error{err}
	if len(v.listing.backups) > 0 {
		errs = append(errs, v.listing.catalogErr, v.checkConfigCopy(ctx))
	}
	for _, id := range slices.Backward(v.listing.backups) {
		if m, err := v.readManifest(ctx, id); err == nil && v.report.Content {
			_, err = v.keyOf(m)
			errs = append(errs, err)
			break
		} else if !isDamage(err) {
			errs = append(errs, err)
			break
		}
	}
	for _, err := range errs {
		if isDamage(err) {
			v.note(err)
		} else if err != nil {
			return err
		}
	}
	for _, name := range slices.Sorted(maps.Keys(v.listing.sizes)) {
		id, isManifest := strings.CutPrefix(name, manifestPrefix)
		isObject := strings.HasPrefix(name, objectPrefix)
		if isManifest && numberOf(id) == 0 || isObject && !objectPattern.MatchString(name) {
			v.note(dc.Errorf(dc.Corrupt, "", v.path(name), "is foreign: %w; move it away", errForeign))
		}
	}
	return nil
}

func (r *Repository) checkConfigCopy(ctx context.Context) error {
	var c config
	err := r.readDocument(ctx, configCopyName, &c)
	if err == nil && c.ID != r.config.ID {
		return dc.Errorf(dc.Corrupt, "", r.path(configCopyName), "is foreign: it differs from %s", configName)
	}
	return err
}

func (v *verification) checkObjects(ctx context.Context) error {
	var all []*checkedObject
	for _, name := range slices.Sorted(maps.Keys(v.listing.sizes)) {
		if objectPattern.MatchString(name) {
			all = append(all, &checkedObject{Object: Object{name, v.listing.sizes[name]}})
			v.progress.Total.Add(v.listing.sizes[name])
		}
	}
	produce := func(_ context.Context, emit func(*checkedObject) error) error {
		for _, o := range all {
			if err := emit(o); err != nil {
				return err
			}
		}
		return nil
	}
	work := func(ctx context.Context, o *checkedObject) error {
		if o.err = v.checkObject(ctx, o); isDamage(o.err) {
			return nil
		}
		return o.err
	}
	return inOrder(ctx, produce, work, func(o *checkedObject) error {
		v.objects[o.Name] = o
		v.progress.Done.Add(o.Size)
		if errors.Is(o.err, dc.NotFound) { // pruned since the listing, or else its backups will tell
			return nil
		} else if o.err != nil {
			v.note(o.err)
		}
		v.report.Objects++
		v.report.Bytes += o.Size
		return nil
	})
}

func (v *verification) checkObject(ctx context.Context, o *checkedObject) error {
	if o.Size == 0 {
		return v.damaged(o.Name, errTruncated)
	}
	b := bufferPool.Get().(*frameBuffers)
	defer bufferPool.Put(b)
	for frames := v.frames(ctx, o.Object); ; {
		offset := frames.offset
		f, err := frames.next(b)
		if err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		o.frames = append(o.frames, uint32(offset))
		if v.report.Content || f.flags&flagAge == 0 {
			if _, err := b.decode(f, v.identities); err != nil {
				return v.damaged(o.Name, err)
			}
		}
	}
}

// checkBackup returns the first reason why a backup cannot be restored, and notes all its objects that are missing.
func (v *verification) checkBackup(ctx context.Context, verdict *Verdict) error {
	id := verdict.ID
	m, err := v.readManifest(ctx, id)
	if err != nil {
		return err
	}
	if err := v.checkCopies(ctx, m); err != nil {
		return err
	}
	var problems []error
	verdict.MissingBlocks = m.MissingBlocks
	for _, o := range m.objects() {
		if checked := v.objects[o.Name]; checked != nil && checked.err != nil {
			problems = append(problems, checked.err)
		} else if err := v.present(v.listing, o); err != nil {
			problems = append(problems, err)
		}
	}
	if len(problems) > 0 {
		if !v.pruned(ctx, id) {
			for _, err := range problems {
				v.note(err)
			}
		}
		return problems[0]
	}
	var key []byte
	if v.report.Content {
		if key, err = v.keyOf(m); err != nil {
			return err
		}
	}
	for _, g := range m.Groups {
		if err := v.checkRows(ctx, g.Rows, key); err != nil {
			return err
		}
	}
	return v.checkIndex(ctx, m)
}

// checkRows checks that the layers produce the right fingerprints, and with a key that each row has its fingerprint.
func (v *verification) checkRows(ctx context.Context, rows Rows, key []byte) error {
	err := v.once(fmt.Sprint(rows), func() error { return v.scan(ctx, rows, nil, func(*entry) error { return nil }) })
	for _, l := range rows.Layers {
		if err == nil && key != nil {
			err = v.once(fmt.Sprint(l, key), func() error { return v.checkInserted(ctx, l, key) })
		}
	}
	return err
}

// once runs a check unless it has passed before.
func (v *verification) once(what string, check func() error) error {
	id := sha256.Sum256([]byte(what))
	if v.checked[id] {
		return nil
	}
	err := check()
	v.checked[id] = err == nil
	return err
}

func (v *verification) checkInserted(ctx context.Context, l Layer, key []byte) error {
	r, h := v.openLayers([]Layer{l}, true), newHasher(key)
	var e entry
	for ; ; r.left = 0 {
		if err := r.nextEdit(ctx); err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		for ; r.op == opInsert && r.left > 0; r.left-- {
			if err := r.nextInserted(ctx, &e); err != nil {
				return err
			} else if h.of(e.row) != e.fingerprint {
				return r.rows.damaged(errChecksum)
			}
		}
	}
}

// checkIndex checks that each block is in a frame of one of the manifest's packs.
func (v *verification) checkIndex(ctx context.Context, m *Manifest) error {
	packs := map[string]*checkedObject{}
	for _, p := range m.Packs {
		packs[p.Name] = v.objects[p.Name]
	}
	var last frameLocation
	return v.scanIndex(ctx, m.BlockIndex, func(l location) error {
		if l.frameLocation != last && (packs[l.pack] == nil || !packs[l.pack].hasFrame(l.frameLocation)) {
			return dc.Errorf(dc.Corrupt, "", v.path(manifestPrefix+m.ID), "is damaged: no pack has block %s", l.id)
		}
		last = l.frameLocation
		return nil
	})
}
