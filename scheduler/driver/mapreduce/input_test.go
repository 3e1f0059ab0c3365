package mapreduce

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/klauspost/compress/zstd"
	"github.com/ulikunitz/xz"

	"missingos/srv/dc/magic"
)

func gzipped(text string) string {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	_, _ = io.WriteString(w, text)
	w.Close()
	return b.String()
}

func zstded(text string) string { return string(zstd.EncodeTo(nil, []byte(text))) }

func xzed(text string) string {
	var b bytes.Buffer
	w, _ := xz.WriterConfig{DictCap: 4096}.NewWriter(&b)
	_, _ = io.WriteString(w, text)
	w.Close()
	return b.String()
}

// bzipped is "a\nb\n". Go has no writer for the format.
const bzipped = "\x42\x5a\x68\x39\x31\x41\x59\x26\x53\x59\x3c\x85\x41\x12\x00\x00\x01\x41\x00\x00" +
	"\x10\x30\x00\x20\x00\x30\xcc\x0c\x7a\x82\x71\x77\x24\x53\x85\x09\x03\xc8\x54\x11\x20"

// inputs plans the job, and returns what each mapper would read.
func (r *rig) inputs() (all []string) {
	splits, _ := ParseReport(r.must(0))
	for n := range int(splits) {
		s, err := r.openSplit(n)
		r.check(err)
		hasLines := true
		if n > 0 {
			hasLines, err = s.skipLine()
			r.check(err)
		}
		if text := (&strings.Builder{}); hasLines {
			r.check(s.copyTo(text))
			all = append(all, text.String())
		}
		s.close()
	}
	return all
}

func TestSplitsAreTheInputCutAtLineEnds(t *testing.T) {
	words := []string{"\n", "\r\n", "a", "word\n", strings.Repeat("x", 70)}
	packs := []func(string) string{strings.Clone, strings.Clone, gzipped, zstded, xzed}
	for seed := range uint64(160) {
		random, r, want := rand.New(rand.NewPCG(seed, 0)), newRig(t), ""
		r.SplitBytes = 1 + random.Int64N(100)
		r.Format013, r.EndLines = seed%4 > 0, seed%4 == 3
		packs := packs
		if !r.Format013 {
			packs = packs[:len(packs)-1]
		}
		for i := range 1 + random.IntN(12) {
			text := ""
			for range random.IntN(3) * random.IntN(6) {
				text += words[random.IntN(len(words))]
			}
			r.write(fmt.Sprintf("in/%02d \"\n\xff", i), packs[random.IntN(len(packs))](text))
			if want += text; r.EndLines && text != "" && !strings.HasSuffix(text, "\n") {
				want += "\n"
			}
		}
		splits := r.inputs()
		if got := strings.Join(splits, ""); got != want {
			t.Fatalf("seed %d: got %q, want %q", seed, splits, want)
		}
		for _, s := range splits[:max(0, len(splits)-1)] {
			if s != "" && !strings.HasSuffix(s, "\n") { // a compressed file may be empty
				t.Fatalf("seed %d: a split ends inside a line: %q", seed, splits)
			}
		}
	}
}

func TestSmallFilesShareASplitAndLargeOnesAreCutEvenly(t *testing.T) {
	r := newRig(t)
	r.SplitBytes = 10
	for i, text := range []string{"a\n", "", "b\n", "1\n2\n3\n4\n5\n6\n", "header\nc\n"} {
		r.write(fmt.Sprint("in/", i), text)
	}
	if diff := cmp.Diff(r.inputs(), []string{"a\nb\n", "1\n2\n3\n", "4\n5\n6\n", "header\nc\n"}); diff != "" {
		t.Error(diff)
	}
	const want = `split 0 of 4: /dc/data/in/0 to /dc/data/in/2, 2 files
split 1 of 4: /dc/data/in/3 (bytes 0 to 6)
split 2 of 4: /dc/data/in/3 (bytes 6 to 12)
split 3 of 4: /dc/data/in/4
`
	if diff := cmp.Diff(r.must(1)+r.must(2)+r.must(3)+r.must(4), want); diff != "" {
		t.Error(diff)
	}
}

func TestCompressedFilesKeepTheirFirstLines(t *testing.T) {
	r := newRig(t)
	r.SplitBytes = 10
	for i, packed := range []string{gzipped("1\n2\n"), bzipped, xzed("3\n4\n"), zstded("5\n6\n"), "BZh9\n"} {
		r.write(fmt.Sprint("in/", i), packed)
	}
	if diff := cmp.Diff(r.inputs(), []string{"1\n2\n", "a\nb\n", "3\n4\n", "5\n6\n", "BZh9\n"}); diff != "" {
		t.Error(diff)
	}
	if got, want := r.must(2), "split 1 of 5: /dc/data/in/1\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAMapperThatUnpacksGetsThePackedFile(t *testing.T) {
	r := newRig(t)
	r.write("in/a", bzipped)
	for mapper, want := range map[string]string{
		"bzcat|wc": bzipped, "bzip2 -dc": bzipped, "bzip2 -9": "a\nb\n", "LC_ALL=C bzcat | wc -l": bzipped,
		"sh -c 'xzcat | wc -l'": bzipped, "tar xJO": bzipped, "tar xO": "a\nb\n", "sort | xz | xzcat": "a\nb\n",
	} {
		if r.Map = []string{mapper}; r.inputs()[0] != want {
			t.Errorf("%s gets %q", mapper, r.inputs())
		}
	}
}

func TestKeepPackedLeavesBzip2ToTheMapper(t *testing.T) {
	r := newRig(t)
	r.write("in/a", bzipped)
	if r.KeepPacked = true; r.inputs()[0] != bzipped {
		t.Errorf("got %q", r.inputs())
	}
}

func TestThePlanDecidesWhetherBzip2IsUnpacked(t *testing.T) {
	for finalized, want := range map[bool]string{false: bzipped, true: "a\nb\n"} {
		r := newRig(t)
		r.write("in/a", bzipped)
		r.Format013 = finalized
		r.must(0)
		r.Format013 = !finalized
		r.must(1)
		if got := r.shell("cat .scratch/output/part-*"); got != want {
			t.Errorf("planned with the gate open: %v; got %q", finalized, got)
		}
	}
}

func TestInputThatIsProbablyMisreadGivesAWarning(t *testing.T) {
	for _, c := range []struct {
		files []string
		split int64
		says  string
	}{
		{[]string{"a", "b", "c"}, 100, "in/0 has no final newline"},
		{[]string{"a\n", "bb", "c\n"}, 2, "in/1 has no final newline"},
		{[]string{gzipped("a"), gzipped("b\n")}, 2, "in/0 has no final newline"},
		{[]string{"a\rb\r"}, 100, "in/0 seems to be text whose lines end with CR"},
		{[]string{"PK\x03\x04"}, 100, "in/0 seems to be a zip archive"},
		{[]string{"\xff\xfea\x00"}, 100, "in/0 seems to be text in UTF-16"},
		{[]string{"a\n", "long line\nb", gzipped("")}, 2, ""},
	} {
		r, printed := newRig(t), ""
		for i, text := range c.files {
			r.write(fmt.Sprint("in/", i), text)
		}
		r.SplitBytes = c.split
		splits, _ := ParseReport(r.must(0))
		for n := range int(splits) {
			printed += r.must(1 + n)
		}
		if !strings.Contains(printed, c.says) || strings.Count(printed, "warning") != min(1, len(c.says)) {
			t.Errorf("%q: got %q, want %q", c.files, printed, c.says)
		}
	}
}

func TestInputsAreFilesDirectoriesPatternsAndLists(t *testing.T) {
	r := newRig(t)
	for _, name := range []string{"a", ".hidden", "[a]", "d/x", "e/x", "e/y"} {
		r.write("in/"+name, name+" ")
	}
	for pattern, want := range map[string]string{
		"": "[a] a d/x e/x e/y ", "*": "[a] a d/x e/x e/y ", "[a]": "[a] ", "*/x": "d/x e/x ", "e/[!x]": "e/y ",
		".h*": ".hidden ",
	} {
		r.Input = []string{"/dc/data/in/" + pattern}
		if got := r.inputs()[0]; got != want {
			t.Errorf("%q: got %q, want %q", pattern, got, want)
		}
	}
	r.Input, r.InputList = nil, "/dc/data/list"
	for _, list := range []string{"in/d\n/dc/data/in/a", "\ufeffin/d\r\n\r\nin/a\r\n", "in/d\x00in/a\x00"} {
		r.write("list", list)
		if got := r.inputs()[0]; got != "d/x a " {
			t.Errorf("%q: got %q", list, got)
		}
	}
}

func TestSplitsAreLocatedByTheirOwnBlocks(t *testing.T) {
	r := newRig(t)
	r.SplitBytes = 100
	r.write("in/big", strings.Repeat("123456789\n", 40))
	r.write("in/.dc/where/big", "0\t5\tinline\t-\n5\t125\tb1\tn1,n2,n3\n130\t270\tb2\tn3,n7,n9\n")
	splits, near := ParseReport(r.must(0))
	if diff := cmp.Diff(near, [][]uint64{{1, 2, 3}, {3, 7, 9}, {7, 9, 3}, {9, 3, 7}}); diff != "" || splits != 4 {
		t.Error(splits, diff)
	}
}

func TestDamagedOrChangedInputFails(t *testing.T) {
	r := newRig(t)
	r.unpackAll = true
	for _, packed := range []string{gzipped("a\nb\n"), zstded("a\nb\n"), xzed("a\nb\n"), bzipped} {
		for size := 4; size < len(packed); size++ {
			if r.formatOf([]byte(packed[:min(size, magic.Bytes)])) == magic.None { // less than its magic number
				continue
			}
			r.write("in/a", packed[:size])
			r.must(0)
			r.fails(1, 1, "input /dc/data/in/a: ")
		}
	}
	r.write("in/a", "old\n")
	r.must(0)
	r.write("new", "new\n")
	r.check(os.Rename(r.local("/dc/data/new"), r.local("/dc/data/in/a")))
	r.fails(1, exitPermanent, "replaced or truncated")
}

func FuzzInputList(f *testing.F) {
	f.Add("a\r\n../../b\n")
	f.Add("/dc/data/a\x00b")
	f.Add("../0") // ".." stays in the name, since d may be a symbolic link
	f.Fuzz(func(t *testing.T, list string) {
		_ = readList(strings.NewReader(list), "/dc/data/d", func(name string) error {
			if !strings.HasPrefix(name, "/dc/data/") || !strings.HasPrefix(path.Clean(name), "/dc/data/") {
				t.Errorf("got %q", name)
			}
			return nil
		})
	})
}

func FuzzLocations(f *testing.F) {
	f.Add("0\t5\tb\tn1,n2,n3,n4\n")
	f.Add("split 7 is on n1,n2,n3,n4\nplanned 8 splits of 1 files\n")
	f.Fuzz(func(t *testing.T, text string) {
		for i, e := range parseWhere(text) {
			text += fmt.Sprintf("\nsplit %d is on %s", i, strings.Join(e.nodes, ","))
		}
		_, near := ParseReport(text)
		for n, nodes := range near {
			if n >= maxLocatedSplits || len(nodes) > maxSplitNodes {
				t.Errorf("split %d has the nodes %v", n, nodes)
			}
		}
	})
}
