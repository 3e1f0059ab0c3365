package jsonfield

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"missingos/srv/dc"
)

func array(n int) string {
	b := []byte("[0")
	for i := 1; i < n; i++ {
		b = fmt.Appendf(b, ",%d", i)
	}
	return string(b) + "]"
}

func nested(depth int) string {
	return `{"a":1,"b":` + strings.Repeat("[", depth-1) + strings.Repeat("]", depth-1) + "}"
}

// These results are part of the stored format.
var extractions = []struct{ path, doc, want string }{
	{".a", `{"b":{"a":1},"c":"a","a":"x"}`, "[x]"},
	{".a.b", "\ufeff {\r\n\"a\" : { \"b\" :\t2 } }\r\n", "[2]"},
	{".a", `{"b":"\"}],\\","\u0061":"\u00e9\ud83d\ude00\ud800"}`, "[é😀\ufffd]"},
	{".a", `{"a":1,"a":2}`, "[2]"},
	{".a", `{"a":[1,1.0,1e0,10E-1,"1",-0,0.0e5,null,true,false,"",[7],{"a":8}]}`, `[null false true 0 1 "" "1"]`},
	{".a", `{"a":[9007199254740993,9007199254740992,-1.5e400]}`, "[-1.5e400 9007199254740992 9007199254740993]"},
	{".a[].b", `{"a":[{"b":2},{"b":[1,3]},4]}`, "[1 2 3]"},
	{".a.b", `{"a":[{"b":2},{"c":1}]}`, "[2]"},
	{".a[1][0]", `{"a":[[1],[2,3]]}`, "[2]"},
	{".[1]", `[1,2]`, "[2]"},
	{`."a.b".größe`, `{"a.b":{"größe":0.010}}`, "[0.01]"},
	{".", "42\n", "[42]"},
	{".a", nested(10000), "[1]"},
	{".a", nested(10001), "[]"},
	{".", array(dc.MaxKVIndexValues), strings.ReplaceAll(array(dc.MaxKVIndexValues), ",", " ")},
	{".", array(dc.MaxKVIndexValues + 1), "[]"},
	{".", "1e1000000000", "[]"},
	{".[0]", `{"":1}`, "[]"},
	{".a", `{"A":1}`, "[]"},
	{".a", `{"a":{}}`, "[]"},
	{".a", `{"a":[]}`, "[]"},
	{".a", `{"a":1`, "[]"},
	{".a", `{"a":1}{"a":2}`, "[]"},
	{".a", `{"a":NaN}`, "[]"},
	{".a", "{\"a\":\"\xe9\"}", "[]"},
	{".", "", "[]"},
}

func TestValuesOfAField(t *testing.T) {
	for _, c := range extractions {
		p, err := ParsePath(c.path)
		if got := fmt.Sprint(p.Values([]byte(c.doc))); err != nil || got != c.want {
			t.Errorf("%s of %.80q: got %s, %v; want %s", c.path, c.doc, got, err, c.want)
		}
	}
	got := Path{}.Strings([]byte(`["b",1,{"x" : "a\n","y":{"z":["b"]}}]`))
	if !slices.Equal(got, []string{"b", "a\n", "b"}) {
		t.Errorf("strings: %q", got)
	}
}

func TestTheEncodingDoesNotChange(t *testing.T) {
	encoded := map[string]Value{"120": "5\x80\x00\x00\x0212.", "-0.1": "3\x80\x00\x00\x00\xce\xd1", "a": "6a"}
	for text, want := range encoded {
		if got := Parse(text); got != want {
			t.Errorf("%s: got %q, want %q", text, string(got), string(want))
		}
	}
}

func TestBadPaths(t *testing.T) {
	for _, text := range []string{"", "a", "..", ".a.", ".a b", ".a[", ".a[-1]", ".a[0]bc", `."a`, `."\x"`, ".a,.b"} {
		if _, err := ParsePath(text); !errors.Is(err, dc.Invalid) {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestNumbersSortAsFractionsDo(t *testing.T) {
	number := rapid.StringMatching(`-?(0|[19][019]{0,22})(\.[019]{1,5})?([eE][-+]?[0-3]{1,2})?`)
	rapid.Check(t, func(t *rapid.T) {
		texts := rapid.SliceOfN(number, 10, 10).Draw(t, "numbers")
		for _, a := range texts {
			for _, b := range texts {
				x, _ := new(big.Rat).SetString(a)
				y, _ := new(big.Rat).SetString(Parse(b).String())
				if got := cmp.Compare(Parse(a), Parse(b)); got != x.Cmp(y) {
					t.Fatalf("%s and %s, shown as %s, compare as %d", a, b, Parse(b), got)
				}
			}
		}
	})
}

func TestBoundsSelectOneType(t *testing.T) {
	all := Path{}.Values([]byte(`[null,false,true,-5,9,10,2024,"10","2024-03","x"]`))
	for _, c := range [][3]string{
		{"", "", fmt.Sprint(all)},
		{"9", "", "[9 10 2024]"},
		{"", "10", "[-5 9]"},
		{`"1"`, "", `["10" 2024-03 x]`},
		{"2024", "2024-06", "[2024-03]"},
		{"false", "", "[false true]"},
	} {
		start, end, err := Bounds(c[0], c[1])
		got := slices.DeleteFunc(slices.Clone(all), func(v Value) bool { return v < start || v >= end })
		if err != nil || fmt.Sprint(got) != c[2] {
			t.Errorf("from %q to %q: got %v, %v; want %s", c[0], c[1], got, err, c[2])
		}
	}
}

func FuzzParse(f *testing.F) {
	for _, text := range []string{"", "a", " 1", "-1e-30", `"null"`, `"\"a\""`, "\xff", strings.Repeat("€", 400)} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if v := Parse(text); len(v) > MaxValueBytes || Parse(v.String()) != v {
			t.Errorf("%q is shown as %q, which is another value", text, v)
		}
	})
}

// FuzzValues checks that a document has the same values after encoding/json has read and written it.
func FuzzValues(f *testing.F) {
	for _, c := range extractions {
		f.Add(c.path, []byte(c.doc[:min(len(c.doc), 200)]))
	}
	f.Fuzz(func(t *testing.T, path string, doc []byte) {
		p, _ := ParsePath(path)
		var tree any
		var plain []byte
		d := json.NewDecoder(bytes.NewReader(document(doc)))
		if d.UseNumber(); d.Decode(&tree) == nil {
			plain, _ = json.Marshal(tree)
		}
		if got, want := p.Values(doc), p.Values(plain); !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}
