package rowkinds_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"unicode"

	"missingos/storage/machine/internal/rowkinds"
)

func TestEveryKindOfRowInTheSourceIsDeclaredOnce(t *testing.T) {
	machines, err := os.ReadDir("../..")
	must(t, err)
	for _, m := range machines {
		table, ok := rowkinds.Tables[m.Name()]
		switch {
		case m.Name() == "internal":
		case !ok:
			t.Errorf("the state machine %s has no table of the kinds of its rows", m.Name())
		default:
			compareTags(t, m.Name(), table, tagsIn(t, machineTags, "../../"+m.Name(), "../../"+m.Name()+"/legacy"))
		}
	}
	used := tagsIn(t, shardTags, "../../..")
	delete(used, 'g') // only the end of a span
	compareTags(t, "storage", rowkinds.Shard, used)
}

func compareTags(t *testing.T, name string, table rowkinds.Table, used map[byte]token.Position) {
	for _, d := range table.Declarations() {
		tag := d.Prefix[len(d.Prefix)-1]
		if _, ok := used[tag]; !ok {
			t.Errorf("%s: the kind %q (%s) is declared twice, or is not in the source", name, tag, d.What)
		}
		if !d.Restored && d.Why == "" {
			t.Errorf("%s: the kind %q (%s) is not restored, and has no reason for that", name, tag, d.What)
		}
		delete(used, tag)
	}
	for tag, at := range used {
		t.Errorf("%s: declare in tables.go what a restore does with rows of the kind %q", at, tag)
	}
}

// tagsIn parses the packages in dirs, and returns the letters that find names.
func tagsIn(t *testing.T, find func(ast.Node) []byte, dirs ...string) map[byte]token.Position {
	files, found := token.NewFileSet(), map[byte]token.Position{}
	for _, dir := range dirs {
		names, err := filepath.Glob(dir + "/*.go")
		must(t, err)
		for _, name := range names {
			if strings.HasSuffix(name, "_test.go") {
				continue
			}
			f, err := parser.ParseFile(files, name, nil, parser.SkipObjectResolution)
			must(t, err)
			for n := range ast.Preorder(f) {
				for _, tag := range find(n) {
					found[tag] = files.Position(n.Pos())
				}
			}
		}
	}
	return found
}

// machineTags finds a letter that is a constant, begins a slice, or is the first argument of a call.
func machineTags(n ast.Node) (tags []byte) {
	var candidates []ast.Expr
	switch n := n.(type) {
	case *ast.ValueSpec:
		candidates = n.Values
	case *ast.CompositeLit:
		candidates = n.Elts[:min(len(n.Elts), 1)]
	case *ast.CallExpr:
		candidates = n.Args[:min(len(n.Args), 1)]
	}
	for _, e := range candidates {
		if text := literal(e, token.CHAR); len(text) == 1 && unicode.IsLetter(rune(text[0])) {
			tags = append(tags, text[0])
		}
	}
	return tags
}

// shardTags finds the letter after the ! with which the shard's own keys begin.
func shardTags(n ast.Node) []byte {
	if text := literal(n, token.STRING); len(text) > 1 && text[0] == '!' {
		return []byte{text[1]}
	}
	return nil
}

func literal(n ast.Node, kind token.Token) string {
	l, ok := n.(*ast.BasicLit)
	if !ok || l.Kind != kind {
		return ""
	}
	text, _ := strconv.Unquote(l.Value) // the parser has checked it
	return text
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
