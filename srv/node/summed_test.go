package node

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/storage/command"
)

func initialized(t *testing.T) string {
	dir := t.TempDir()
	if _, err := Init(dir, "127.0.0.1:7770", "first", "/mnt/tree"); err != nil {
		t.Fatal(err)
	}
	return dir
}

func rewrite(t *testing.T, path string, edit func([]byte) []byte) {
	t.Helper()
	b, err := os.ReadFile(path)
	if err == nil {
		err = os.WriteFile(path, edit(b), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestEveryBitOfTheNodesOwnFilesIsHarmlessOrNamed(t *testing.T) {
	t.Parallel()
	dir := initialized(t)
	identity := func() (string, error) {
		id, err := pki.LoadIdentity(dir)
		if err != nil {
			return "", err
		}
		return fmt.Sprint(id.Cluster, id.Node, id.Name, id.Fingerprint()), nil
	}
	for name, read := range map[string]func() (string, error){
		"node.json": identity, "node.key": identity, "node.crt": identity,
		"config.json": func() (string, error) { s, err := loadStored(dir); return s.sum(), err },
		mapFile:       func() (string, error) { m, err := loadMap(dir); return m.String(), err },
		bootstrapFile: func() (string, error) {
			b, err := os.ReadFile(filepath.Join(dir, bootstrapFile))
			first := &command.MetaInit{}
			if err == nil && unmarshalSummed(b, first) != nil {
				err = dc.Errorf(dc.Corrupt, "", bootstrapFile, "damaged")
			}
			return first.String(), err
		},
	} {
		want, err := read()
		f, opened := os.OpenFile(filepath.Join(dir, name), os.O_WRONLY, 0)
		content, unread := os.ReadFile(filepath.Join(dir, name))
		if err = errors.Join(err, opened, unread); err != nil {
			t.Fatal(err)
		}
		step := 1
		if name == "node.key" || name == "node.crt" || name == bootstrapFile {
			step = 13 // they are long, or each try verifies signatures
		}
		for bit := 0; bit < 8*len(content); bit += step {
			_, flipped := f.WriteAt([]byte{content[bit/8] ^ 1<<(bit%8)}, int64(bit/8))
			got, err := read()
			named := errors.Is(err, dc.Corrupt) && strings.Contains(err.Error(), name)
			if !named && (err != nil || got != want) {
				t.Errorf("bit %d of %s: got %q, %v, want %q", bit, name, got, err, want)
			}
			if _, restored := f.WriteAt(content, 0); flipped != nil || restored != nil {
				t.Fatal(flipped, restored)
			}
		}
		_ = f.Close()
	}
}

func TestAnEditedFileIsAcceptedWithoutItsChecksumAndGetsANewOne(t *testing.T) {
	t.Parallel()
	dir := initialized(t)
	rewrite(t, storedPath(dir), func(b []byte) []byte { return bytes.Replace(b, []byte("7770"), []byte("7771"), 1) })
	if _, err := loadStored(dir); err == nil || !strings.Contains(err.Error(), `delete the field "sum"`) {
		t.Fatalf("got %v, want instructions", err)
	}
	files := []string{storedPath(dir), filepath.Join(dir, "node.json")}
	for _, path := range files {
		rewrite(t, path, func(b []byte) []byte { return regexp.MustCompile(`.*"sum".*\n`).ReplaceAll(b, nil) })
	}
	id, err := pki.LoadIdentity(dir)
	if err != nil {
		t.Fatal(err)
	}
	(&Node{cfg: Config{Dir: dir}, id: id, log: slog.New(slog.DiscardHandler)}).addChecksums()
	if s, err := loadStored(dir); err != nil || s.Listen != "127.0.0.1:7771" || s.Mount != "/mnt/tree" {
		t.Errorf("got %+v, %v", s, err)
	}
	for _, path := range files {
		var file struct{ Sum string }
		if b, err := os.ReadFile(path); err != nil || json.Unmarshal(b, &file) != nil || file.Sum == "" {
			t.Errorf("%s has no checksum: %s, %v", path, b, err)
		}
	}
}

func FuzzSummedFile(f *testing.F) {
	want := &dcpb.MetaMap{Version: 7, Nodes: []*dcpb.MetaMapNode{{Id: 1, Name: "first"}}}
	plain, _ := proto.Marshal(want)
	summed, _ := marshalSummed(want)
	old, current := &dcpb.MetaMap{}, &dcpb.MetaMap{}
	header := summed[:len(summed)-len(plain)]
	err := proto.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(summed, old)
	if err != nil || !proto.Equal(old, want) {
		f.Errorf("a reader that knows no checksum gets %v, %v", old, err)
	}
	if err := unmarshalSummed(plain, current); err != nil || !proto.Equal(current, want) {
		f.Errorf("a file without a checksum gives %v, %v", current, err)
	}
	f.Add(plain)
	f.Add(summed)
	f.Add(summed[:len(header)+2]) // cut between two fields
	f.Fuzz(func(t *testing.T, b []byte) {
		m := &dcpb.MetaMap{}
		if unmarshalSummed(b, m) == nil && bytes.HasPrefix(b, header) && !bytes.Equal(b, summed) {
			t.Errorf("%v passes with the checksum of another map", m)
		}
	})
}
