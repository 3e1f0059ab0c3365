package text

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io/fs"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"missingos/tests/need"
)

// goSources returns Go's sources below a directory in pieces of 20 lines. It leaves out the pieces with characters
// other than ASCII and some common ones, since the analyzer differs from FTS5's on purpose in some scripts.
func goSources(t testing.TB, dir string, limit int) (texts []string) {
	root, err := exec.Command("go", "env", "GOROOT").Output()
	if err != nil {
		t.Fatal(err)
	}
	unusual := func(r rune) bool {
		return r >= utf8.RuneSelf && !strings.ContainsRune("áçéÉñäöü§±×—“”≤≥☺", r)
	}
	sources := os.DirFS(filepath.Join(strings.TrimSpace(string(root)), "src"))
	err = fs.WalkDir(sources, dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || !strings.HasSuffix(path, ".go") || len(texts) >= limit {
			return err
		}
		data, err := fs.ReadFile(sources, path)
		for lines := range slices.Chunk(strings.Split(string(data), "\n"), 20) {
			if text := strings.Join(lines, "\n"); !strings.ContainsFunc(text, unusual) && len(texts) < limit {
				texts = append(texts, text)
			}
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return texts
}

// indexTexts distributes texts over indexes, with their numbers as keys.
func indexTexts(texts []string, perUpdate int, parts ...*memory) {
	for start := 0; start < len(texts); start += perUpdate {
		var docs []Document
		for i := start; i < min(start+perUpdate, len(texts)); i++ {
			docs = append(docs, document(fmt.Sprint(i), texts[i]))
		}
		m := parts[start/perUpdate%len(parts)]
		m.update(docs...)
		m.compact()
	}
}

var sourceQueries = []string{
	"deadlock", "mutex", "return", "context cancel", "socket OR pipe", "error NOT nil", `"fmt.Println"`, "AF_INET",
	`"if err != nil"`, "pars*", "s*", `"read dead"*`, "(read OR write) AND timeout",
}

// randomQuery fills a form with words, prefixes and phrases of one text.
func randomQuery(r *rand.Rand, texts []string) string {
	var from []string
	for len(from) < 3 {
		from = slices.DeleteFunc(slices.Collect(words(texts[r.IntN(len(texts))])),
			func(word string) bool { return len(word) > 50 })
	}
	forms := []string{"?", "? ?", "? OR ?", "? NOT ?", "? NOT ? ?", "? NOT ? AND ?", "(? OR ?) AND ?", "? OR ? AND ?"}
	query := forms[r.IntN(len(forms))]
	for strings.Contains(query, "?") {
		phrase, star := []rune(strings.Join(from[r.IntN(len(from)-2):][:max(1, r.IntN(4))], " ")), ""
		if r.IntN(4) == 0 {
			phrase, star = phrase[:max(1, len(phrase)-2)], "*"
		}
		query = strings.Replace(query, "?", `"`+string(phrase)+`"`+star, 1)
	}
	return query
}

func TestMatchesAndScoresAreThoseOfFTS5(t *testing.T) {
	const probe = `import sqlite3; sqlite3.connect(":memory:").execute("create virtual table t using fts5(a)")`
	if err := exec.Command("python3", "-c", probe).Run(); err != nil {
		need.Missing(t, "python3 with SQLite's FTS5")
	}
	dir, documents, random := "net", 1000, 100
	if long {
		dir, documents, random = ".", 100_000, 500
	}
	texts, queries, r := goSources(t, dir, documents), slices.Clone(sourceQueries), rand.New(rand.NewPCG(1, 2))
	for range random {
		queries = append(queries, randomQuery(r, texts))
	}
	a, b, perUpdate := newMemory(t), newMemory(t), min(100, documents/20)
	indexTexts(texts[len(texts)*3/4:], perUpdate, a, b) // to be replaced
	indexTexts(texts, perUpdate, a, b)

	request, err := json.Marshal(map[string][]string{"documents": texts, "queries": queries})
	a.check(err)
	python := exec.CommandContext(t.Context(), "python3", "testdata/fts5.py")
	python.Stdin, python.Stderr = bytes.NewReader(request), os.Stderr
	out, err := python.Output()
	a.check(err)
	answers, hits := json.NewDecoder(bytes.NewReader(out)), 0
	for _, query := range queries {
		var want map[string]float64
		a.check(answers.Decode(&want))
		got := search(query, a, b)
		if hits += len(want); len(got) != len(want) {
			t.Errorf("%s: got %d hits, want %d", query, len(got), len(want))
		}
		for key, score := range want {
			if !(math.Abs(got[key]-score) <= 1e-9*score) {
				t.Errorf("%s: document %s has the score %v, want %v", query, key, got[key], score)
				break
			}
		}
	}
	if t.Logf("%d documents, %d queries, %d hits", len(texts), len(queries), hits); hits < len(queries) {
		t.Error("too few hits to compare")
	}
}

func BenchmarkGoSources(b *testing.B) {
	texts, m := goSources(b, ".", 100_000), newMemory(b)
	indexTexts(texts, MaxUpdateDocuments, m)
	b.Run("index", func(b *testing.B) {
		b.ReportAllocs()
		b.SetBytes(int64(len(strings.Join(texts, ""))))
		for b.Loop() {
			indexTexts(texts, MaxUpdateDocuments, newMemory(b))
		}
		info, _ := Describe(m)
		b.ReportMetric(float64(info.Bytes)/1e6, "MB-postings")
	})
	for _, query := range sourceQueries {
		b.Run(query, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				matches, err := Evaluate(b.Context(), m, m.parse(query))
				m.check(err)
				for range matches.Ranked(matches.Stats()) {
					break
				}
			}
		})
	}
}
