package backup

import (
	"context"
	"errors"
	"testing"

	"missingos/srv/cut"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// withoutBlock is a cluster that cannot read one optional block.
type withoutBlock struct {
	*cluster
	id file.BlockID
}

func (c withoutBlock) Blocks(ctx context.Context, fn func(cut.Block) error) error {
	return c.cluster.Blocks(ctx, func(b cut.Block) error { b.Optional = b.ID == c.id; return fn(b) })
}

func (c withoutBlock) ReadBlock(ctx context.Context, b cut.Block) ([]byte, error) {
	if b.Optional {
		return nil, nil
	}
	return c.cluster.ReadBlock(ctx, b)
}

func TestAnOptionalBlockIsLeftOutUntilItCanBeRead(t *testing.T) {
	f := newFixture(t, false)
	lost := f.addBlocks(3, 1000)[1]
	m, err := f.createFrom(withoutBlock{f.cluster, lost})
	if f.must(err); m.MissingBlocks != 1 || len(f.warnings) != 1 {
		t.Errorf("%d blocks are missing, with the warnings %q", m.MissingBlocks, f.warnings)
	}
	rest := f.cluster.clone()
	delete(rest.blocks, lost)
	f.must(f.compare(m.ID, rest))
	if m, _ = f.create(); m.MissingBlocks != 0 {
		t.Errorf("the next backup lacks %d blocks", m.MissingBlocks)
	}
	f.must(f.compare(m.ID, f.cluster))
	f.mustVerify()
}

func TestPruningKeepsTheLastBackupThatLacksNoBlock(t *testing.T) {
	f := newFixture(t, false)
	lost := f.addBlocks(3, 1000)[1]
	f.create()
	whole, _ := f.create()
	f.cfg.Full = true
	_, err := f.createFrom(withoutBlock{f.cluster, lost})
	f.must(err)
	pruned, err := f.prune(1)
	if f.must(err); pruned.Kept != 2 {
		t.Errorf("%d backups are kept, want the newest and the last one with all blocks", pruned.Kept)
	}
	f.must(f.compare(whole.ID, f.cluster))
}

func TestALostBlockIsKeptFromAnEarlierBackup(t *testing.T) {
	f := newFixture(t, false)
	ids := f.addBlocks(5, 1000)
	f.create()
	for _, id := range ids[2:] { // so that the rest of the pack is to be stored again
		delete(f.cluster.blocks, id)
	}
	m, err := f.createFrom(withoutBlock{f.cluster, ids[1]})
	if f.must(err); m.MissingBlocks != 0 {
		t.Errorf("%d blocks are missing", m.MissingBlocks)
	}
	_, err = f.prune(1)
	f.must(err)
	f.must(f.compare(m.ID, f.cluster))
	f.mustVerify()
}

func TestPruningDoesNotTakeADamagedBackupForTheLastCompleteOne(t *testing.T) {
	f := newFixture(t, false)
	f.cfg.Full = true
	lost := f.addBlocks(3, 1000)[1]
	whole, _ := f.create()
	damaged, _ := f.create()
	delete(f.store.objects, damaged.Packs[0].Name)
	_, err := f.createFrom(withoutBlock{f.cluster, lost})
	f.must(err)
	_, err = f.prune(1)
	f.must(err)
	f.must(f.compare(whole.ID, f.cluster))
}

func TestANumberOfTwoBackupsIsRefused(t *testing.T) {
	f := newFixture(t, false)
	m, _ := f.create()
	twin := *m
	twin.ID = "000001-29990101T000000Z"
	text, err := encodeDocument(&twin)
	f.must(err)
	f.store.objects[manifestPrefix+twin.ID] = text
	if err := f.compare("1", f.cluster); !errors.Is(err, dc.Invalid) {
		t.Errorf("restoring by that number: %v", err)
	}
	f.must(f.compare(m.ID, f.cluster))
}
