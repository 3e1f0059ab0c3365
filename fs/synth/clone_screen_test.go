package synth

import (
	"context"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

type screenedObject struct {
	Do []string `json:"do"`
}

// screenedFiles take words, one object, and transactions.
func screenedFiles() map[string]File {
	question := func(parse func([]byte) error) File {
		return Clone("f", CloneSpec{
			Question: true, Validate: func(_ context.Context, request []byte) error { return parse(request) },
			Commit: func(context.Context, []byte) (Source, error) { return nil, nil },
		})
	}
	object := func(request []byte) (screenedObject, error) {
		text, err := strict.Text(request)
		if err != nil {
			return screenedObject{}, err
		}
		return strict.JSON[screenedObject](text)
	}
	return map[string]File{
		"words": question(func(request []byte) error {
			var from, after string
			words, err := strict.Words(request)
			if err == nil {
				err = strict.Apply(words, strict.String("from", "A", &from), strict.String("after", "B", &after))
			}
			if err == nil && from == "" {
				return dc.Errorf(dc.Invalid, "", "", "from= is missing")
			}
			return err
		}),
		"object": question(func(request []byte) error { _, err := object(request); return err }),
		"txn": Pipeline("f", PipelineSpec[screenedObject]{
			Max: dc.KiB, Parse: object, Run: func(context.Context, []screenedObject) []Answer { return []Answer{{}} },
		}),
	}
}

// writeAll returns the first error of the writes.
func writeAll(t *testing.T, name string, flags uint32, pieces ...string) error {
	ctx := dc.WithPrincipal(t.Context(), dc.Principal{UID: 1000})
	h, err := screenedFiles()[name].Open(ctx, flags)
	if err != nil {
		t.Fatal(err)
	}
	for _, piece := range pieces {
		if _, err := h.(Writer).Write(ctx, []byte(piece), 0); err != nil {
			return err
		}
	}
	return nil
}

func TestAWriteReportsABadRequestIfNobodyCanReadTheRefusal(t *testing.T) {
	for name, requests := range map[string][]string{
		"words":  {"nonsense\n", "from=a\nfrom=b\n", "from=\"a\n"},
		"object": {"nonsense\n", "{\n\"done\": []\n", "{\"do\": 1}\n", "{}\n{\n"},
		"txn":    {"nonsense\n", "{\"done\": []}\n", "{\"do\":\n[1]}\n"},
	} {
		for _, request := range requests {
			if err := writeAll(t, name, unix.O_WRONLY, request); dc.KindOf(err) != dc.Invalid {
				t.Errorf("%s: %q gives %v", name, request, err)
			}
			if err := writeAll(t, name, unix.O_RDWR, request); err != nil {
				t.Errorf("%s: %q gives %v before the read", name, request, err)
			}
		}
	}
}

func TestAValidRequestWorksHoweverItIsCutIntoWrites(t *testing.T) {
	objects := []string{
		"{}\n", "\ufeff{\r\n\"do\"\r\n:\r\n[\"a\",\r\n\"b\"]\r\n}\r\n", "\n\n{\"do\":\n[]}",
		"\xff\xfe{\x00\n\x00}\x00\n\x00", "\xfe\xff\x00{\x00\n\x00}\x00\n",
	}
	valid := map[string][]string{
		"words":  {"# a comment\nafter=\"a b\"\n\nfrom=c\n", "\xfe\xff\x00f\x00r\x00o\x00m\x00=\x01\n\x00\n"},
		"object": objects, "txn": objects,
	}
	rapid.Check(t, func(r *rapid.T) {
		name := rapid.SampledFrom([]string{"words", "object", "txn"}).Draw(r, "file")
		var pieces []string
		for rest := rapid.SampledFrom(valid[name]).Draw(r, "request"); rest != ""; {
			n := rapid.IntRange(1, len(rest)).Draw(r, "bytes")
			pieces, rest = append(pieces, rest[:n]), rest[n:]
		}
		if err := writeAll(t, name, unix.O_WRONLY, pieces...); err != nil {
			r.Fatalf("%s: %q gives %v", name, pieces, err)
		}
	})
}

func TestALongRequestIsNotScreenedAgainAtEachLine(t *testing.T) {
	screened := 0
	screen := func(_ context.Context, lines []byte) error {
		screened += len(lines)
		return nil
	}
	h, err := Clone("f", CloneSpec{Question: true, Screen: screen}).Open(t.Context(), unix.O_WRONLY)
	for line := range strings.Lines(strings.Repeat("a\n", dc.MaxSpecBytes/2)) {
		if err == nil {
			_, err = h.(Writer).Write(t.Context(), []byte(line), 0)
		}
	}
	if err != nil || screened > screenBudget+dc.MaxSpecBytes {
		t.Errorf("%d bytes were screened, with the error %v", screened, err)
	}
}
