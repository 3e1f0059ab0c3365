package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	"missingos/srv/cut"
	"missingos/srv/dc"
	"missingos/srv/dc/rate"
)

// A checkpoint is due when an eighth more has been written or has elapsed than at the last one, within these bounds.
const (
	checkpointShare    = 8
	minCheckpointBytes = 2 * objectBytes
	maxCheckpointBytes = dc.GiB
	minCheckpointDelay = time.Second
	maxCheckpointDelay = time.Minute
)

// A Source supplies the content of a cut. See [cut.Cut] for the methods. Rows and Blocks may be called repeatedly.
type Source interface {
	Rows(ctx context.Context, g dc.GroupID, after []byte, fn func(cut.Row) error) error
	Blocks(ctx context.Context, fn func(cut.Block) error) error
	ReadBlock(ctx context.Context, b cut.Block) ([]byte, error)
	Release(g dc.GroupID)
}

var _ Source = (*cut.Cut)(nil)

// A Cut describes what a Source supplies.
type Cut struct {
	Cluster, Version string
	Time             time.Time
	Groups           []cut.Group
	// Secret is known only to the cluster and rarely changes. Without it, an encrypted backup stores all rows again.
	Secret []byte
	// SecretKeys open /dc/auth/secrets. Only an encrypted backup stores them.
	SecretKeys []byte
}

// Describe returns the description of c.
func Describe(c *cut.Cut) Cut {
	return Cut{c.Cluster, c.Version, c.Time, c.Groups, c.Secret, c.SecretKeys}
}

// A creation is one run of Create.
type creation struct {
	*Writer
	source  Source
	up      *uploader
	limiter rate.Limiter
	key     []byte
	// m begins as a copy of what the backup builds on, and ends as its manifest. In between it is the checkpoint.
	m           *Manifest
	packWriters int // 0 while this process writes everything

	storedGroups, spareBytes int // so far

	started, checkpointTime time.Time
	checkpointBytes         int64
	checkpointSize          int64 // of the last checkpoint itself
}

// Create stores a backup and returns its manifest. It builds on the newest backup, or on what a run that failed has
// stored. If an object of those is missing or of the wrong size, it warns and stores the content again.
func (w *Writer) Create(ctx context.Context, from Cut, source Source) (*Manifest, error) {
	if from.Cluster != w.repo.config.Cluster || from.Cluster != w.cfg.Cluster {
		return nil, dc.Errorf(dc.Conflict, "", w.repo.store.String(), "is for cluster %s, but the cut is of %s",
			w.repo.config.Cluster, from.Cluster)
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	c := &creation{
		Writer: w, source: source, up: newUploader(w.repo.store, fail), limiter: rate.Limiter{PerSecond: w.cfg.Rate},
		started: time.Now(), checkpointTime: time.Now(),
	}
	err := c.begin(ctx, from)
	if err == nil {
		err = c.storeAll(ctx, from)
	}
	// Uploads go on after a failure of the source, so that the last checkpoint is stored.
	if uploadErr := c.up.wait(ctx); uploadErr != nil {
		err = uploadErr
	}
	if err == nil {
		err = c.commit(ctx)
	}
	if err != nil {
		return nil, err
	}
	return c.m, nil
}

// begin sets m to what can be reused.
func (c *creation) begin(ctx context.Context, from Cut) error {
	l, err := c.repo.list(ctx)
	if err != nil {
		return err
	}
	base, err := c.findBase(ctx, l)
	if err == nil {
		err = c.repairDocuments(ctx, l)
	}
	if err != nil {
		return err
	}
	c.warnOfCopies(l, base)
	c.m = &Manifest{
		ID:         fmt.Sprintf("%06d-%s", numberOf(l.find(""))+1, from.Time.UTC().Format(idTimeLayout)),
		Repository: c.repo.config.ID, Cluster: from.Cluster, Version: from.Version, Time: from.Time.UTC(),
		Full: c.cfg.Full, Path: c.repo.config.Path,
	}
	if err := c.setKey(from.Secret); err != nil {
		return err
	}
	if err := c.setSecretKeys(from.SecretKeys); err != nil {
		return err
	}
	usable := func(objects ...Object) bool {
		err := c.repo.present(l, objects...)
		if err != nil {
			c.warn("%v; its content is stored again, but earlier backups that need it cannot be restored", err)
		}
		return err == nil
	}
	for _, g := range from.Groups {
		group := Group{ID: g.ID, Name: g.Name, Kind: g.Kind, Index: g.Index, Term: g.Term, Clock: g.Clock}
		i := slices.IndexFunc(base.Groups, func(old Group) bool { return old.ID == g.ID })
		if i >= 0 && usable(base.Groups[i].Rows.objects()...) && base.KeyID == c.m.KeyID {
			group.Rows = base.Groups[i].Rows
		}
		c.m.Groups = append(c.m.Groups, group)
	}
	if usable(base.BlockIndex.objects()...) {
		c.m.BlockIndex = base.BlockIndex
		c.m.Packs = slices.DeleteFunc(base.Packs, func(p Pack) bool { return !usable(p.Object) })
	}
	return nil
}

// findBase returns the checkpoint, the newest readable manifest, or an empty one.
func (c *creation) findBase(ctx context.Context, l *listing) (*Manifest, error) {
	base, err := c.checkpoint(ctx, l)
	if err != nil || base != nil && (base.Full || !c.cfg.Full) {
		return base, err
	}
	for _, id := range slices.Backward(l.backups) {
		m, err := c.repo.readManifest(ctx, id)
		if isDamage(err) {
			c.warn("%v%s", err, cmp.Or(l.hasCopy(err), "; that backup cannot be restored"))
			continue
		} else if err != nil || !c.cfg.Full {
			return m, err
		}
		break
	}
	return new(Manifest), nil
}

// repairDocuments writes the catalog and the copy of the config, if they are new, lost or wrong.
func (c *creation) repairDocuments(ctx context.Context, l *listing) error {
	for _, id := range l.catalog {
		if !slices.Contains(l.backups, id) {
			c.warn("%s: is missing; that backup is no longer listed", c.repo.path(manifestPrefix+id))
		}
	}
	if l.catalogErr != nil {
		if len(l.backups) > 0 {
			c.warn("%v; it is written again", l.catalogErr)
		}
		if err := c.putCatalog(ctx, l.backups); err != nil {
			return err
		}
	}
	err := c.repo.checkConfigCopy(ctx)
	if isDamage(err) {
		if len(l.backups) > 0 {
			c.warn("%v; it is written again", err)
		}
		err = c.put(ctx, configCopyName, &c.repo.config)
	}
	return err
}

func (c *creation) setKey(secret []byte) error {
	if !c.repo.Encrypted() {
		secret = nil
	} else if len(secret) == 0 {
		secret = []byte(rand.Text())
	}
	c.key = c.repo.deriveKey(secret)
	f, err := new(frameBuffers).encode(c.key, c.recipients)
	c.m.Key, c.m.KeyID = appendFrame(nil, "", f), fmt.Sprintf("%.16x", sha256.Sum256(c.key))
	return err
}

func (c *creation) setSecretKeys(keys []byte) error {
	if len(keys) == 0 {
		return nil
	} else if !c.repo.Encrypted() {
		c.warn("the values of /dc/auth/secrets cannot be restored from this backup, because it is not encrypted, and " +
			"nor can the keys of the S3 endpoint or the certificate authorities of the Kafka and etcd endpoints; " +
			"to keep them, back up to a new destination with --encrypt-to")
		return nil
	}
	f, err := new(frameBuffers).encode(keys, c.recipients)
	c.m.SecretKeys = appendFrame(nil, "", f)
	return err
}

func (c *creation) storeAll(ctx context.Context, from Cut) error {
	plan, err := c.planBlocks(ctx)
	if err != nil {
		return err
	}
	total := plan.newBytes
	for _, g := range from.Groups {
		total += g.SizeBytes
	}
	c.cfg.Progress.Total.Store(total)
	for i, g := range from.Groups {
		if err := c.storeGroup(ctx, &c.m.Groups[i]); err != nil {
			return err
		}
		c.storedGroups, c.spareBytes = i+1, c.spareBytes+len(c.m.Groups[i].Spare)
		c.cfg.Progress.Total.Add(c.m.Groups[i].Rows.Bytes - g.SizeBytes)
		if g.Kind != dc.KindData { // those also list the blocks
			c.source.Release(g.ID)
		}
	}
	return c.storeBlocks(ctx, plan)
}

func (c *creation) storeGroup(ctx context.Context, g *Group) error {
	err := c.storeRows(ctx, g, g.Rows)
	if err != nil {
		return err
	}
	if on, ok := g.Rows.rebase(); ok {
		c.cfg.Progress.Total.Add(g.Rows.Bytes)
		if err = c.up.wait(ctx); err == nil {
			err = c.storeRows(ctx, g, on)
		}
	}
	return err
}

// storeRows reads a group and stores it as a layer on old rows.
func (c *creation) storeRows(ctx context.Context, g *Group, old Rows) error {
	d, err := c.repo.newDiffer(ctx, old, c.key, c.up, c.recipients)
	if isDamage(err) {
		c.warn("%v; group %s is stored again, but earlier backups that need it cannot be restored", err, g.Name)
		d, err = c.repo.newDiffer(ctx, Rows{}, c.key, c.up, c.recipients)
	}
	if err != nil {
		return err
	}
	add := func(row cut.Row) error { return d.add(ctx, row) }
	var checked int64
	spare := c.newSpareWriter(g.Kind)
	err = c.source.Rows(ctx, g.ID, nil, func(row cut.Row) error {
		spare.add(row)
		err := c.account(ctx, rowBytes(row))
		if err == nil && g.Kind == dc.KindKV {
			err = splitPack(row, add)
		} else if err == nil {
			err = add(row)
		}
		if err != nil || d.out.bytes-checked < rowFrameBytes {
			return err
		}
		if checked = d.out.bytes; !c.checkpointDue() {
			return nil
		}
		layers, err := d.out.flush(ctx, d.below)
		if err != nil {
			return err
		}
		g.Rows = Rows{Layers: layers}
		return c.saveCheckpoint(ctx)
	})
	if err == nil {
		g.Rows, err = d.finish(ctx)
	}
	if err == nil {
		g.Spare, err = c.spareFrame(spare)
	}
	return err
}

// account throttles and counts bytes of the source.
func (c *creation) account(ctx context.Context, bytes int) error {
	err := c.limiter.Wait(ctx, bytes)
	c.cfg.Progress.Done.Add(int64(bytes))
	return cmp.Or(context.Cause(ctx), err)
}

func (c *creation) checkpointDue() bool {
	// This process writes the checkpoints alone, so their cost is set against one writer's part.
	written := (c.up.written - c.checkpointBytes) / int64(max(c.packWriters, 1))
	if written < checkpointCost*(c.checkpointSize-c.sizes.smallCheckpointBytes) {
		return false
	}
	delay := min(max(c.checkpointTime.Sub(c.started)/checkpointShare, minCheckpointDelay), maxCheckpointDelay)
	bytes := min(max(c.checkpointBytes/checkpointShare, minCheckpointBytes), maxCheckpointBytes)
	return written >= bytes || time.Since(c.checkpointTime) >= delay
}

// saveCheckpoint stores m, all of whose objects must have been handed to the uploader.
func (c *creation) saveCheckpoint(ctx context.Context) error {
	text, err := c.encode(c.m)
	if err != nil {
		return err
	}
	c.up.startAfter(ctx, func() error {
		if err := c.lock.Check(ctx); err != nil { // the checkpoint may be another run's by now
			return err
		}
		return c.repo.store.Put(ctx, checkpointName, text)
	})
	c.checkpointTime, c.checkpointBytes, c.checkpointSize = time.Now(), c.up.written, int64(len(text))
	return context.Cause(ctx)
}

// commit writes the manifest, if the lock is still held and all objects are there.
func (c *creation) commit(ctx context.Context) error {
	l, err := c.repo.list(ctx)
	if err != nil {
		return err
	}
	if err := c.lock.Check(ctx); err != nil {
		return err
	}
	if err := c.repo.present(l, c.m.objects()...); err != nil {
		return fmt.Errorf("%w; something else is changing the backups; run the command again", err)
	}
	if err := c.storeCopies(ctx, l); err != nil {
		return err
	}
	c.m.WrittenBytes = c.up.written
	text, err := c.encode(c.m)
	if err != nil {
		return err
	}
	if err := c.replace(ctx, l, copyOf(manifestPrefix+c.m.ID), text); err != nil {
		return err
	}
	if err := c.lock.Check(ctx); err != nil { // the copies may have taken long
		return err
	}
	if err := c.repo.store.Put(ctx, manifestPrefix+c.m.ID, text); err != nil {
		return err
	}
	// After a long pause at this very point, a prune may have removed the new objects before it could see the manifest.
	if err := c.lock.Check(ctx); errors.Is(err, dc.Stale) {
		return errors.Join(err, c.repo.store.Remove(ctx, manifestPrefix+c.m.ID))
	} else if err != nil {
		return err
	}
	if err := c.putCatalog(ctx, append(l.backups, c.m.ID)); err != nil {
		return err
	}
	return c.repo.store.Remove(ctx, checkpointName)
}
