package main

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

var released = map[string]string{
	"go.mod":         "module example\n\ngo 1.26\n",
	"limit/limit.go": "package limit\nconst Max = 10\n",
	"moved/moved.go": `package moved
import "example/internal/home"
type Early = home.Early
type OtherSize = home.Size
type Size struct { Bytes int }; func (Size) Zero() bool { return true }
func Largest() Size { return Size{} }
`,
	"internal/home/home.go": `package home
type Same struct { Bytes int }; func (Same) Zero() bool { return true }
type Early struct { Count int }
type Size struct { Bits int }
type Less struct { Bytes int }
`,
	"api/api.go": `package api
type Row struct { Key string }
type Record = Row
type StoreClient interface { Load() Row }
func (Row) Size() int { return 0 }
func Open(name string) {}
func First[T any](all []T) T { return all[0] }
var Default Row
`,
	"api/kv.pb.go": "package api\ntype Request struct { state [0]func(); Table string }\n",
	"api/kv_grpc.pb.go": `package api
type KVClient interface { Get(*Request) }
type KVServer interface { Serve(*Request); mustEmbedUnimplementedKVServer() }
`,
}

// writeModule writes the released module with the text old replaced, and returns its directory.
func writeModule(t *testing.T, old, replacement string) string {
	t.Helper()
	dir, found := t.TempDir(), false
	for name, text := range released {
		found = found || strings.Contains(text, old)
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(strings.Replace(text, old, replacement, 1)), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if !found {
		t.Fatalf("no file contains %q", old)
	}
	return dir
}

func TestCheckReportsBreaksAndAllowsAdditions(t *testing.T) {
	baseline := filepath.Join(t.TempDir(), "api.gz")
	if err := record(writeModule(t, "", ""), baseline); err != nil {
		t.Fatal(err)
	}
	const size = "type Size struct { Bytes int }; func (Size) Zero() bool { return true }"
	for _, c := range []struct{ name, old, replacement, want string }{
		{"new function", "func Open", "func Close() {}\nfunc Open", ""},
		{"new message field", "Table string", "Table string; Keys []string", ""},
		{"new RPC in the client", "Get(*Request)", "Get(*Request); Put(*Request)", ""},
		{"new RPC in the server", "Serve(*Request)", "Serve(*Request); Put(*Request)", ""},
		{"removed RPC", "Get(*Request)", "", "./api.KVClient.Get: removed"},
		{"changed RPC", "Get(*Request)", "Get(Row)", "./api.KVClient.Get: changed"},
		{"removed message field", "Table string", "", "./api.Request.Table: removed"},
		{"new method in another interface", "Load() Row", "Load() Row; Save()", "./api.StoreClient.Save: added"},
		{"new parameter", "name string", "name string, mode int", "./api.Open: changed"},
		{"changed generic function", "all []T", "all ...T", "./api.First: changed"},
		{"removed method", "Size()", "size()", "./api.Row.Size: removed"},
		{"removed alias", "type Record = Row", "", "./api.Record: removed"},
		{"moved type", size, "type Size = home.Same", ""},
		{"moved type without its method", size, "type Size = home.Less", "Zero: removed"},
		{"field of a type that moved before the release", "Count int", "", "Count: removed"},
		{"removed variable", "var Default Row", "", "./api.Default: removed"},
		{"struct no longer comparable", "Key string", "Key string; tags []string", "./api.Row: old is comparable"},
		{"changed constant", "Max = 10", "Max = 5", "./limit.Max: value changed"},
		{"emptied package", "const Max = 10", "", "package example/limit: removed"},
		{"syntax error", "func Open", "fun Open", "does not compile"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			err := check(io.Discard, writeModule(t, c.old, c.replacement), []string{baseline})
			if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want %q", err, c.want)
			}
		})
	}
}

func TestCheckPrintsTheNamesThatAreNewSinceTheLastRelease(t *testing.T) {
	first, last := filepath.Join(t.TempDir(), "first.gz"), filepath.Join(t.TempDir(), "last.gz")
	var out strings.Builder
	err := errors.Join(
		record(writeModule(t, "var Default Row", ""), first),
		record(writeModule(t, "", ""), last),
		check(&out, writeModule(t, "func Open", "func Close() {}\nfunc Open"), []string{first, last}),
	)
	if want := "exported names that are new since last.gz: 1\n\tapi.Close\n"; err != nil || out.String() != want {
		t.Errorf("got %q (%v), want %q", &out, err, want)
	}
}
