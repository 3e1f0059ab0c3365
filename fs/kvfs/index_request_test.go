package kvfs

import (
	"errors"
	"strings"
	"testing"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

func FuzzEntryName(f *testing.F) {
	for _, key := range []string{"a%2Fb", "%252F", "%/", "%25/", "%%~", "%25~", "..", ".dc", "a\x00\n", "é", "\xff"} {
		f.Add(key)
		f.Add(strings.Repeat(key, 300))
	}
	f.Fuzz(func(t *testing.T, key string) {
		name := entryName(key)
		if strings.ContainsAny(name, "/\x00") || name == "." || name == ".." || len(name) > dc.MaxNameBytes {
			t.Fatalf("%q became %q, which cannot be a name", key, name)
		}
		if got, shortened := entryKey(name); !strings.HasPrefix(key, got) || shortened == (got == key) {
			t.Fatalf("%q became %q, then %q (shortened: %v)", key, name, got, shortened)
		}
	})
}

func TestIndexDefinitions(t *testing.T) {
	const refused = ""
	for line, want := range map[string]string{
		"i json:.a.b": "json:.a.b", "i json:.a unique": "json:.a unique", "i text": "text",
		"i text:.a stem": "text:.a stem=english", "i text stem=german": "text stem=german",
		"i": refused, "i json": refused, "i text:": refused, "i .a": refused, "i json:.a stem": refused,
		"i text unique": refused, "i text stem=": refused, "i text stem stem=german": refused,
	} {
		ix, err := parseIndex(strict.Fields(line))
		if errors.Is(err, dc.Invalid) != (want == refused) || err == nil && definition(ix) != want {
			t.Errorf("%q: got %q, %v, want %q", line, definition(ix), err, want)
		}
	}
}

func FuzzParseIndex(f *testing.F) {
	f.Add("i json:.a unique")
	f.Add("i text:.a stem")
	f.Fuzz(func(t *testing.T, line string) {
		ix, err := parseIndex(strict.Fields(line))
		if err != nil {
			return
		}
		if again, err := parseIndex(strict.Fields(ix.Name + " " + definition(ix))); err != nil || again != ix {
			t.Fatalf("%q is %+v, but reads back as %+v, %v", line, ix, again, err)
		}
	})
}

var searchRequests = map[string]client.KVSearch{
	`index=i limit=3 "a b" OR c*` + "\n":          {Index: "i", Limit: 3, Query: `"a b" OR c*`},
	"\ufeff# why\r\nindex=\"i\"\r\n# so\r\na\r\n": {Index: "i", Query: "a"},
	"index=i #tag x=1":                            {Index: "i", Query: "#tag x=1"},
	`index=i a "b limit=3"`:                       {Index: "i", Query: `a "b limit=3"`},
	"index=i -- limit=3 index=j":                  {Index: "i", Query: "limit=3 index=j"},
	`index=i "open`:                               {Index: "i", Query: `"open`},
}

func TestSearchRequests(t *testing.T) {
	for request, want := range searchRequests {
		if got, err := parseSearch([]byte(request)); err != nil || got.KVSearch != want {
			t.Errorf("%q: got %+v, %v, want %+v", request, got, err, want)
		}
	}
	for _, bad := range []string{"", "a", "index=i limit=0 a", "index=i limt=3 a", "index=i a limit=3", `index="i a`} {
		if _, err := parseSearch([]byte(bad)); !errors.Is(err, dc.Invalid) {
			t.Errorf("%q: got %v, want EINVAL", bad, err)
		}
	}
}

func FuzzParseSearch(f *testing.F) {
	for request := range searchRequests {
		f.Add([]byte(request))
	}
	f.Fuzz(func(t *testing.T, request []byte) {
		r, err := parseSearch(request)
		if err != nil && !errors.Is(err, dc.Invalid) || err == nil && (r.Index == "" || r.Limit < 0) {
			t.Fatalf("%q: got %+v, %v", request, r, err)
		}
	})
}

func TestIndexScansRefuseWordsThatWouldBeIgnored(t *testing.T) {
	for _, bad := range []string{
		"after-value=a", "index=", "index=i value=a after-value=b", "index=i key=k", "index=i at=3",
	} {
		if _, err := parseScan([]byte(bad)); !errors.Is(err, dc.Invalid) {
			t.Errorf("%q: got %v, want EINVAL", bad, err)
		}
	}
}
