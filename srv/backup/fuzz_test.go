package backup

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"testing"

	"missingos/srv/cut"
	"missingos/srv/dc/file"
)

const someObject = "data/0123456789abcdef-00000001"

func FuzzDocument(f *testing.F) {
	f.Add([]byte(`{"id":"000001-20260101T000000Z","packs":[{"name":"` + someObject + `","size":1}]}`))
	f.Add([]byte(`{"id":"000001-20260101T000000Z","packs":[{"name":"../../etc/passwd","size":1}]}`))
	f.Fuzz(func(t *testing.T, body []byte) {
		_ = decodeDocument(body, new(config))
		text := fmt.Appendf(nil, "missingos-backup manifest 1\n%s\n", body)
		var m Manifest
		if decodeDocument(fmt.Appendf(text, "%x\n", sha256.Sum256(text)), &m) != nil {
			return
		}
		for _, o := range m.objects() {
			if len(o.Name) != len(someObject) || bytes.Contains([]byte(o.Name), []byte("..")) {
				t.Errorf("the name %q is accepted", o.Name)
			}
		}
	})
}

func FuzzFrame(f *testing.F) {
	compressed, _ := new(frameBuffers).encode(make([]byte, 100), nil)
	f.Add(appendFrame(nil, someObject, compressed))
	f.Add(compressed.payload)
	f.Fuzz(func(t *testing.T, data []byte) {
		got, err := new(frameBuffers).readFrame(bytes.NewReader(data), someObject, 0)
		if err == nil && !bytes.HasPrefix(data, appendFrame(nil, someObject, got)) {
			t.Errorf("the frame is not what was read")
		}
		content, err := new(frameBuffers).decode(frame{flagZstd, 100, data}, nil)
		if err == nil && len(content) != 100 {
			t.Errorf("got %d bytes", len(content))
		}
	})
}

func FuzzBlocks(f *testing.F) {
	f.Add(appendBlock(nil, file.BlockID{Seq: 1}, []byte("block")))
	f.Add(location{size: 5, frameLocation: frameLocation{someObject, 0, 50}}.row().Value)
	f.Fuzz(func(t *testing.T, content []byte) {
		id, data, rest, err := takeBlock(content)
		if err == nil && !bytes.Equal(append(appendBlock(nil, id, data), rest...), content) {
			t.Errorf("the block is not what was read")
		}
		l, ok := parseLocation(cut.Row{Key: id.Bytes(), Value: content}, location{})
		if ok && !bytes.Equal(l.row().Value, content) {
			t.Errorf("the location is not what was read")
		}
	})
}

// FuzzLayer reads a layer with any edits and rows on top of a copy of itself.
func FuzzLayer(f *testing.F) {
	row := cut.AppendRow(nil, cut.Row{Key: []byte("k"), Value: []byte("v")})
	f.Add(append([]byte{1<<opBits | opInsert}, make([]byte, fingerprintBytes)...), row)
	f.Add([]byte{9<<opBits + opCopy, 1<<opBits | opSkip}, row)
	f.Fuzz(func(t *testing.T, edits, rows []byte) {
		s := newMemory()
		object := func(name string, content []byte) []Object {
			s.objects[name] = appendFrame(nil, name, frame{0, len(content), content})
			return []Object{{name, int64(len(s.objects[name]))}}
		}
		layer := Layer{Edits: object("edits", edits), Rows: object("rows", rows)}
		r := (&Repository{store: s}).openLayers([]Layer{layer, layer}, true)
		for n := 0; r.next(t.Context(), new(entry)) == nil; n++ {
			if n > len(edits) {
				t.Fatal("there are more rows than fingerprints")
			}
		}
	})
}
