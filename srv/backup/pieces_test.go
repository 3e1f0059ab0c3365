package backup

import (
	"bytes"
	"maps"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"missingos/srv/cut"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
	"missingos/storage/storagetest"
)

// The rows come from the real state machine, so this fails if its packs get another layout.
func TestAChangeOfOnePercentOfABulkLoadWritesUnderThree(t *testing.T) {
	const rows = 4000
	f, state := newFixture(t, false), storagetest.New(kv.New())
	loadAndBackUp := func(step int) (writtenBytes int64) {
		load := &command.KVLoad{Table: 1, Owner: &command.KVOwner{}}
		for i := 0; i < rows; i += step {
			load.Pairs = command.AppendPair(load.Pairs, rowKey(i), f.noise(60))
		}
		body, err := proto.Marshal(&command.KVCommand{Version: kv.Version, Op: &command.KVCommand_Load{Load: load}})
		f.must(err)
		_, err = state.Apply(body)
		f.must(err)
		clear(f.rows[2])
		for key, value := range state.Copy().Scan(storage.Span{}) {
			f.rows[2][string(key)+"\x00"] = string(value) // the fixture takes Meta from the last byte
		}
		if len(f.rows[2]) > rows/10 {
			t.Fatalf("%d rows are stored in %d records, want packs", rows, len(f.rows[2]))
		}
		m, err := f.tryCreate()
		f.must(err)
		return m.WrittenBytes
	}
	if full, written := loadAndBackUp(1), loadAndBackUp(100); written*100 >= full*3 {
		t.Errorf("wrote %d bytes, and %d for the full backup", written, full)
	}

	r, err := Open(t.Context(), f.store, nil)
	f.must(err)
	b, err := r.Backup(t.Context(), "")
	f.must(err)
	got := map[string]string{}
	f.must(b.Rows(t.Context(), 2, func(row cut.Row) error { got[string(row.Key)] = string(row.Value); return nil }))
	if !maps.Equal(got, f.rows[2]) {
		t.Error("the rows do not read back as they were")
	}
	f.mustVerify()
}

func FuzzPieces(f *testing.F) {
	f.Add([]byte("\x02hd\x09\x01a\x02v1\x09\x01b\x00"))
	f.Add([]byte("\x02hd\x09\x01a\x7fcut short"))
	f.Add([]byte("\x00\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff"))
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, value []byte) {
		var got []cut.Row
		join := joinPieces(func(row cut.Row) error { got = append(got, row); return nil })
		want := []cut.Row{{Key: []byte("p1"), Value: value}, {Key: []byte("p2"), Value: []byte("\x01h\x01\x00\x00")}}
		for _, row := range want {
			if err := splitPack(row, join); err != nil {
				t.Fatal(err)
			}
		}
		if !slices.EqualFunc(got, want, func(a, b cut.Row) bool {
			return bytes.Equal(cut.AppendRow(nil, a), cut.AppendRow(nil, b))
		}) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}
