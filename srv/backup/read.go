package backup

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"strings"

	"missingos/srv/cut"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A Backup is one backup, ready to be read. Its methods are safe for concurrent use. Each checks what it reads before
// it passes it on, and that nothing was left out before it returns nil. An error of fn is returned as it is.
type Backup struct {
	*Manifest
	repo  *Repository
	key   []byte
	found *findings
}

// Backup opens the backup with the given id or number, or for "" the newest. It checks that all its objects are there
// and that the identities can decrypt it. It never falls back to an older backup.
func (r *Repository) Backup(ctx context.Context, name string) (*Backup, error) {
	return r.open(ctx, Choice{Name: name})
}

// Salvage is [Repository.Backup] for a restore that does without what is damaged. It accepts a backup with missing or
// truncated objects, and finds the blocks of a damaged index in the packs.
func (r *Repository) Salvage(ctx context.Context, name string) (*Backup, error) {
	return r.open(ctx, Choice{Name: name, Salvage: true})
}

// Salvaging tells whether the backup comes from [Repository.Salvage].
func (b *Backup) Salvaging() bool { return b.found != nil && b.found.choice.Salvage }

func (r *Repository) open(ctx context.Context, c Choice) (*Backup, error) {
	name := c.Name
	l, err := r.list(ctx)
	if err != nil {
		return nil, err
	}
	id := l.find(name)
	if id == "" && name == "" {
		return nil, dc.Errorf(dc.NotFound, "", r.store.String(), "has no finished backup")
	} else if id == "" {
		return nil, dc.Errorf(dc.NotFound, "", r.store.String(), "has no backup %q; `dcctl backup ls` lists them", name)
	}
	for _, other := range l.known() { // as when two copies of a destination were merged
		if name != "" && name != id && other != id && numberOf(other) == numberOf(id) {
			return nil, dc.Errorf(dc.Invalid, "", r.store.String(), "has two backups with the number %s; name %s or %s",
				name, other, id)
		}
	}
	if l.catalogErr != nil && name == "" {
		c.warn(l.catalogErr.Error() + "; the loss of a newer backup would not be noticed")
	}
	m, err := r.manifestToRestore(ctx, l, id, c)
	if err != nil {
		return nil, err
	}
	if err := r.presentOrCopied(l, m); err != nil && !c.Salvage && !c.Part {
		return nil, fmt.Errorf("%w; --salvage restores what does not need it", err)
	}
	key, err := r.keyOf(m)
	if err != nil {
		return nil, err
	}
	return &Backup{m, r, key, &findings{choice: c, damaged: map[string]bool{}}}, nil
}

// keyOf returns the key of the fingerprints of a backup's groups. The error is dc.Denied if no identity fits.
func (r *Repository) keyOf(m *Manifest) ([]byte, error) {
	f, err := parseFrame(m.Key, "", 0)
	var key []byte
	if err == nil {
		key, err = new(frameBuffers).decode(f, r.identities)
	}
	switch recipients := strings.Join(r.config.Recipients, ", "); {
	case err == errIdentity && len(r.identities) == 0:
		return nil, dc.Errorf(dc.Denied, "", r.store.String(),
			"is encrypted: give the private key with --identity FILE; the recipients are %.200s", recipients)
	case err == errIdentity:
		return nil, dc.Errorf(dc.Denied, "", r.store.String(),
			"is encrypted to other keys than those of --identity; the recipients are %.200s", recipients)
	case err != nil || len(key) != sha256.Size:
		return nil, r.damaged(manifestPrefix+m.ID, errMalformed)
	}
	return key, nil
}

// OpenSecretKeys returns what [Cut.SecretKeys] was, or nil if the backup does not have it.
func (b *Backup) OpenSecretKeys() ([]byte, error) {
	if len(b.SecretKeys) == 0 {
		return nil, nil
	}
	f, err := parseFrame(b.SecretKeys, "", 0)
	var keys []byte
	if err == nil {
		keys, err = new(frameBuffers).decode(f, b.repo.identities)
	}
	if err != nil {
		return nil, b.repo.damaged(manifestPrefix+b.ID, errMalformed)
	}
	return keys, nil
}

// deriveKey returns a key for fingerprints that differs from one repository to the next.
func (r *Repository) deriveKey(secret []byte) []byte {
	key := sha256.Sum256(append([]byte(r.config.ID), secret...))
	return key[:]
}

// Rows calls fn with a group's rows in key order. fn may keep a row, but must not change it.
func (b *Backup) Rows(ctx context.Context, group dc.GroupID, fn func(cut.Row) error) error {
	return b.SalvageRows(ctx, group, fn, refuse)
}

// BlockList calls fn for each block, in the order of their ids.
func (b *Backup) BlockList(ctx context.Context, fn func(id file.BlockID, size int) error) error {
	return b.scanBlocks(ctx, nil, func(l location) error { return fn(l.id, l.size) })
}

// A frameRead is the blocks that follow each other in the index and are in one frame.
type frameRead struct {
	locations []location
	buffers   *frameBuffers
	data      [][]byte
	damage    error
}

// Blocks calls fn with each block, in the order of their ids and from one goroutine. data is valid until fn returns.
func (b *Backup) Blocks(ctx context.Context, fn func(id file.BlockID, data []byte) error) error {
	all := func(file.BlockID, int) (bool, error) { return true, nil }
	return b.SomeBlocks(ctx, all, fn, func(damage error) error { return damage })
}

// SomeBlocks is [Backup.Blocks] for those that want selects, and reads only their frames. want is asked in the order of
// the ids, from another goroutine than fn. A damaged frame is passed to damaged, and skipped if that returns nil.
func (b *Backup) SomeBlocks(
	ctx context.Context, want func(id file.BlockID, size int) (bool, error),
	fn func(id file.BlockID, data []byte) error, damaged func(error) error,
) error {
	produce := func(ctx context.Context, emit func(*frameRead) error) error {
		var run []location
		err := b.scanBlocks(ctx, nil, func(l location) error {
			wanted, err := want(l.id, l.size)
			if err != nil || !wanted {
				return err
			}
			if len(run) > 0 && run[0].frameLocation != l.frameLocation {
				err, run = emit(&frameRead{locations: run}), nil
			}
			run = append(run, l)
			return err
		})
		if err != nil || len(run) == 0 {
			return err
		}
		return emit(&frameRead{locations: run})
	}
	work := func(ctx context.Context, read *frameRead) error {
		err := b.repo.readBlocks(ctx, read)
		if isDamage(err) && !b.repo.pruned(ctx, b.ID) {
			read.damage, err = err, nil
		}
		return err
	}
	return inOrder(ctx, produce, work, func(read *frameRead) error {
		defer bufferPool.Put(read.buffers)
		if read.damage != nil {
			return damaged(read.damage)
		}
		for i, l := range read.locations {
			if err := fn(l.id, read.data[i]); err != nil {
				return err
			}
		}
		return nil
	})
}

func (r *Repository) readBlocks(ctx context.Context, read *frameRead) error {
	at := read.locations[0].frameLocation
	read.buffers = bufferPool.Get().(*frameBuffers)
	content, err := r.readContent(ctx, at, read.buffers)
	if err != nil {
		return err
	}
	for err == nil && len(read.data) < len(read.locations) {
		var id file.BlockID
		var data []byte
		id, data, content, err = takeBlock(content)
		if want := read.locations[len(read.data)]; err == nil && id == want.id && len(data) == want.size {
			read.data = append(read.data, data)
		}
	}
	if err != nil {
		return r.damaged(at.pack, err)
	}
	return nil
}

// blockHeaderBytes precede each block in a frame of a pack: its id and its size.
const blockHeaderBytes = file.BlockIDBytes + 4

func appendBlock(content []byte, id file.BlockID, data []byte) []byte {
	return append(binary.BigEndian.AppendUint32(id.Append(content), uint32(len(data))), data...)
}

func takeBlock(content []byte) (id file.BlockID, data, rest []byte, err error) {
	if len(content) < blockHeaderBytes {
		return id, nil, nil, errMalformed
	}
	size, rest := binary.BigEndian.Uint32(content[file.BlockIDBytes:]), content[blockHeaderBytes:]
	if uint64(size) > uint64(len(rest)) {
		return id, nil, nil, errMalformed
	}
	id, err = file.ParseBlockID(content[:file.BlockIDBytes])
	return id, rest[:size:size], rest[size:], err
}
