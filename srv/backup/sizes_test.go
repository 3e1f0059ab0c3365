package backup

import (
	"encoding/json"
	"errors"
	"testing"
	"testing/synctest"

	"missingos/srv/dc"
)

func (f *fixture) createWith(s sizes) (*Manifest, error) {
	w, err := OpenWriter(f.Context(), f.store, f.cfg)
	f.must(err)
	defer w.Close()
	w.sizes = s
	return w.Create(f.Context(), f.describe(), f.cluster)
}

func TestPacksGrowSoThatTheManifestStaysSmall(t *testing.T) {
	f := newFixture(t, false)
	f.addBlocks(1000, 512)
	s := sizes{frameBytes: 128, minPackBytes: dc.KiB, maxPackBytes: dc.KiB, packs: 16, documentBytes: 16 * dc.KiB}
	if _, err := f.fork().createWith(s); !errors.Is(err, dc.TooLarge) {
		t.Fatalf("with packs of a fixed size: got %v, want a manifest that is too large", err)
	}
	s.maxPackBytes *= 32
	for range 4 {
		_, err := f.createWith(s)
		f.must(err)
		_, err = f.prune(1)
		f.must(err)
		f.must(f.compare("", f.cluster))
		f.addBlocks(500, 512)
	}
	f.mustVerify()
}

func TestLargeCheckpointsAreASmallShareOfWhatIsWritten(t *testing.T) {
	newFixture(t, false).create() // the channels of the shared zstd encoder must not belong to the bubble
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, false)
		f.addBlocks(1000, 4*dc.KiB)
		f.cfg.Rate = dc.KiB
		var count, bytes int
		f.store.onPut = func(name string) {
			if name == checkpointName {
				count, bytes = count+1, bytes+len(f.store.objects[name])
			}
		}
		_, err := f.createWith(sizes{frameBytes: 1, minPackBytes: 1, maxPackBytes: 1, packs: 1, documentBytes: dc.MiB})
		f.must(err)
		if count < 3 || bytes > f.store.written/10 {
			t.Errorf("%d checkpoints took %d of %d bytes", count, bytes, f.store.written)
		}
	})
}

func TestTheManifestOfTenPetabytesFits(t *testing.T) {
	const blockBytes = 10e15
	size := int64(defaultSizes.packBytes(blockBytes))
	entry, _ := json.Marshal(Pack{Object{someObject, size}, size})
	if got := blockBytes / size * int64(len(entry)+1); got > defaultSizes.documentBytes {
		t.Errorf("it has %d bytes", got)
	}
}

func TestLargePacksFollowSmallerObjectsOfRows(t *testing.T) {
	f := newFixture(t, false)
	f.setRows(1, 0, 2000, 1, 1000)
	f.addBlocks(10, dc.MaxBlockBytes)
	s := defaultSizes
	s.packs, s.smallCheckpointBytes = 2, -dc.GiB // no checkpoint ends a pack
	m, err := f.createWith(s)
	f.must(err)
	if f.must(f.compare("", f.cluster)); len(m.Packs) != 2 {
		t.Errorf("got the packs %v, want two", m.Packs)
	}
	f.mustVerify()
}
