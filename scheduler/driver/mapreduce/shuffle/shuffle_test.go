package shuffle

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"testing/iotest"
)

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func gnuSort(t *testing.T, text string) string {
	cmd := exec.Command("sort", "-t", "\t", "-k1,1")
	cmd.Stdin, cmd.Env = strings.NewReader(text), []string{"LC_ALL=C"}
	out, err := cmd.Output()
	check(t, err)
	return string(out)
}

func fileOf(t testing.TB, text string, memory int64) []byte {
	s, file := NewSorter(memory), &bytes.Buffer{}
	defer s.Close()
	check(t, s.Add(iotest.DataErrReader(strings.NewReader(text))))
	check(t, s.WriteFile(file))
	return file.Bytes()
}

// partitions takes the outputs of mappers to the inputs of reducers.
func partitions(t *testing.T, outputs []string, memory int64, reducers int) (parts []string) {
	var files []string
	dir := t.TempDir()
	for i, text := range outputs {
		files = append(files, filepath.Join(dir, fmt.Sprint(i)))
		check(t, os.WriteFile(files[i], fileOf(t, text, memory), 0o600))
	}
	for n := range reducers {
		var part strings.Builder
		check(t, WritePartition(&part, files, n, reducers))
		parts = append(parts, part.String())
	}
	return parts
}

// randomLines have few different bytes, after a common prefix of one of the given lengths.
func randomLines(r *rand.Rand, count int, prefixes []int) string {
	const alphabet = "ab\t\x00\x01\r\xff"
	var b strings.Builder
	for range count {
		b.WriteString("k\t"[:2*r.IntN(2)] + strings.Repeat("a", prefixes[r.IntN(len(prefixes))]))
		for range r.IntN(6) {
			b.WriteByte(alphabet[r.IntN(len(alphabet))])
		}
		b.WriteByte('\n')
	}
	return b.String()
}

func TestReducersGetWhatSortPrintsAndShareNoKey(t *testing.T) {
	for name, tt := range map[string]struct {
		mappers, lines, reducers int
		memory                   int64
		prefixes                 []int
	}{
		"nothing":        {2, 0, 3, 1 << 20, nil},
		"in memory":      {3, 20000, 7, 8 << 20, []int{0, 6}},
		"several passes": {1, 20000, 2, 512, []int{0}},
		"many mappers":   {2*fanIn + 1, 700, 3, 1 << 20, []int{0, 3}},
		"long keys":      {2, 2000, 20, 1 << 16, []int{0, maxMarkKey - 2}},
		"long lines":     {2, 120, 2, 1 << 20, []int{0, headBytes - 4, headBytes - 1, 2*headBytes - 2}},
	} {
		t.Run(name, func(t *testing.T) {
			r, outputs := rand.New(rand.NewPCG(1, 2)), make([]string, tt.mappers)
			for i := range outputs {
				outputs[i] = randomLines(r, tt.lines, tt.prefixes)
			}
			parts, partOf := partitions(t, outputs, tt.memory, tt.reducers), map[string]int{}
			if strings.Join(parts, "") != gnuSort(t, strings.Join(outputs, "")) {
				t.Error("the lines differ from those of sort")
			}
			for n, part := range parts {
				for line := range strings.Lines(part) {
					key := line[:strings.IndexAny(line, "\t\n")]
					if other, seen := partOf[key]; seen && other != n {
						t.Fatalf("reducers %d and %d get the key %.20q", other, n, key)
					}
					partOf[key] = n
				}
			}
		})
	}
}

func TestALastLineNeedsNoNewline(t *testing.T) {
	for _, size := range []int{1, headBytes - 1, headBytes, headBytes + 1, 2 * headBytes} {
		line := strings.Repeat("x", size)
		if got := partitions(t, []string{line}, 1<<20, 1)[0]; got != line+"\n" {
			t.Errorf("a line of %d bytes became %d bytes", size, len(got))
		}
	}
}

func numbers(from, to int) string {
	var b []byte
	for i := from; i < to; i++ {
		b = fmt.Appendf(b, "%09d\n", i)
	}
	return string(b)
}

func TestReducersGetEqualSharesAndReadLittleElse(t *testing.T) {
	for n, part := range partitions(t, []string{numbers(0, 30000), numbers(30000, 40000)}, 1<<20, 8) {
		if lines := strings.Count(part, "\n"); lines < 4800 || lines > 5200 {
			t.Errorf("reducer %d gets %d lines, want about 5000", n, lines)
		}
	}
	file := fileOf(t, numbers(0, 40000), 1<<20)
	x, err := readIndex(bytes.NewReader(file), int64(len(file)))
	check(t, err)
	if r := x.cover(keyRange{"000010000", "000014000"}); r.end-r.start > x.all.end/9 {
		t.Errorf("a tenth of the keys takes %d of %d bytes", r.end-r.start, x.all.end)
	}
}

func TestMemoryDoesNotGrowWithTheInput(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	text := numbers(0, 300_000) + strings.Repeat("x", 16<<20) + "\n" + strings.Repeat("y\n", 1<<20)
	var before, after runtime.MemStats
	out := bytes.NewBuffer(make([]byte, 0, len(text)))
	runtime.ReadMemStats(&before)
	s := NewSorter(2 << 20)
	defer s.Close()
	check(t, s.Add(strings.NewReader(text)))
	check(t, s.WriteLines(struct{ io.Writer }{out}))
	runtime.ReadMemStats(&after)
	if used := after.TotalAlloc - before.TotalAlloc; used > 8<<20 || out.String() != text {
		t.Errorf("%d bytes became %d, with %d allocated", len(text), out.Len(), used)
	}
	if left, _ := os.ReadDir(dir); len(left) > 0 {
		t.Errorf("a kill would leave %v", left)
	}
}

func FuzzShuffleFile(f *testing.F) {
	f.Add(fileOf(f, "b\ta\na\na\n\n", 1<<10))
	f.Add(fileOf(f, "", 1<<10))
	f.Fuzz(func(t *testing.T, file []byte) {
		x, err := readIndex(bytes.NewReader(file), int64(len(file)))
		if err != nil {
			return
		}
		_ = merge([]run{x.all, x.cover(keyRange{"a", "b"})}, func(r *record) error {
			if !bytes.HasPrefix(file[r.offset:r.offset+r.size], r.head) {
				t.Errorf("%+v is not in the file", r)
			}
			return nil
		})
	})
}

func BenchmarkSortWords(b *testing.B) {
	var text []byte
	for words := rand.NewZipf(rand.New(rand.NewPCG(1, 2)), 1.1, 2, 100_000); len(text) < 64<<20; {
		text = fmt.Appendf(text, "w%04x\n", words.Uint64())
	}
	b.SetBytes(int64(len(text)))
	b.ReportAllocs()
	for b.Loop() {
		s := NewSorter(64 << 20)
		check(b, s.Add(bytes.NewReader(text)))
		check(b, s.WriteLines(io.Discard))
		s.Close()
	}
}
