package strict

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"strconv"
	"strings"
	"testing"
	"testing/iotest"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/dc"
)

func encodeUTF16(text string, order binary.AppendByteOrder) string {
	var b []byte
	for _, unit := range utf16.Encode([]rune("\uFEFF" + text)) {
		b = order.AppendUint16(b, unit)
	}
	return string(b)
}

func wantInvalid(t *testing.T, input string, err error, text string) {
	t.Helper()
	if !errors.Is(err, dc.Invalid) || !strings.Contains(err.Error(), text) {
		t.Errorf("%q: got %v, want an invalid argument that says %s", input, err, text)
	}
}

func TestEncodingsGiveTheSameText(t *testing.T) {
	const text = "é\t😀\u0a0a\r\nlast"
	for _, input := range []string{
		text, bomUTF8 + text, encodeUTF16(text, binary.LittleEndian), encodeUTF16(text, binary.BigEndian),
	} {
		if got, err := Text([]byte(input)); err != nil || string(got) != text {
			t.Errorf("Text(%q) = %q, %v", input, got, err)
		}
		if err := iotest.TestReader(NewReader(iotest.OneByteReader(strings.NewReader(input))), []byte(text)); err != nil {
			t.Errorf("%q, byte by byte: %v", input, err)
		}
	}
}

func TestUnreadableEncodingsAreNamed(t *testing.T) {
	for input, want := range map[string]string{
		bomUTF32LE + "a\x00\x00\x00":            "UTF-32",
		bomUTF32BE + "\x00\x00\x00a":            "UTF-32",
		"a\x00b\x00":                            "without a byte order mark",
		"\x00a\x00b":                            "without a byte order mark",
		bomUTF16LE + "a\x00\n\x00b":             "line 2: invalid UTF-16",
		bomUTF16LE + "a\x00\x3d\xd8":            "line 1: invalid UTF-16",
		bomUTF16LE + "\n\x00\x3d\xd8a\x00b\x00": "line 2: invalid UTF-16",
	} {
		_, err := Text([]byte(input))
		wantInvalid(t, input, err, want)
	}
}

func TestBrokenUTF16LeavesNoHalfLine(t *testing.T) {
	got, err := io.ReadAll(NewReader(strings.NewReader(encodeUTF16("a\t1\nb\t2", binary.LittleEndian) + "\x00\xdc")))
	if string(got) != "a\t1\n" || err == nil {
		t.Errorf("got %q, %v", got, err)
	}
}

type sample struct {
	ID    *string           `json:"id"`
	Count uint8             `json:"count"`
	Data  *[]byte           `json:"data"`
	Items OrNull[[]sample]  `json:"items"`
	Tags  map[string]string `json:"tags"`
	Any   Raw               `json:"any"`
}

func TestJSONAccepts(t *testing.T) {
	for input, want := range map[string]sample{
		`{"ID":"\ud83d\ude00","count":255}`:  {ID: new("😀"), Count: 255},
		`{"items":null,"any":null}` + "\r\n": {Any: Raw("null")},
		`{"data":"YW\nJj"}`:                  {Data: new([]byte("abc"))},
		`{"data":""}`:                        {Data: new([]byte{})},
		`{"tags":{"a":"1","A":"2"}}`:         {Tags: map[string]string{"a": "1", "A": "2"}},
	} {
		got, err := JSON[sample]([]byte(input))
		if diff := cmp.Diff(got, want); err != nil || diff != "" {
			t.Errorf("%s: %v\n%s", input, err, diff)
		}
	}
}

var refusedJSON = map[string]string{
	``:                                  "invalid JSON",
	`null`:                              "expected a JSON object",
	`[{}]`:                              "expected a JSON object",
	`{} {}`:                             "after top-level value",
	`{}}`:                               "after top-level value",
	`{"id":null}`:                       `"id" is null; it must be a string`,
	`{"count":null}`:                    `"count" is null`,
	`{"data":null}`:                     `"data" is null`,
	`{"tags":{"a":null}}`:               `"a" in "tags" is null`,
	`{"items":[null]}`:                  `"items" item 1 is null`,
	`{"items":[{},{"id":null}]}`:        `"id" in "items" item 2 is null`,
	`{"items":[{"idd":"a"}]}`:           `unknown field "idd" in "items" item 1; known are id, count,`,
	`{"_id":"a"}`:                       `unknown field "_id"`,
	`{"id":"a","id":"b"}`:               `duplicate field "id"`,
	`{"id":"a","Id":"b"}`:               `duplicate field "Id"`,
	`{"id":"a","\u0069d":"b"}`:          `duplicate field "id"`,
	`{"items":[{"id":"a","ID":"b"}]}`:   `duplicate field "ID" in "items" item 1`,
	`{"tags":{"a":"1","a":"2"}}`:        `duplicate field "a" in "tags"`,
	"{\"id\":\"\xff\"}":                 `"id": invalid UTF-8`,
	`{"id":"\ud800"}`:                   `"id": invalid surrogate pair`,
	`{"count":256}`:                     `"count" must be a whole number from 0 to 255`,
	`{"count":-1}`:                      `"count" must be a whole number`,
	`{"count":1.5}`:                     `"count" must be a whole number`,
	`{"count":"1"}`:                     `"count" must be a whole number`,
	`{"data":"!"}`:                      `"data" must be a string in base64`,
	"{\n\"id\":\"a\",\n\"count\":[]}\n": `line 3: "count" must be`,
}

func TestJSONRefusesByName(t *testing.T) {
	for input, want := range refusedJSON {
		_, err := JSON[sample]([]byte(input))
		wantInvalid(t, input, err, want)
	}
}

func TestObjectsKnowTheirLines(t *testing.T) {
	objects := NewObjects[sample]([]byte(bomUTF8 + "{}\r\n\r\n" + bomUTF8 + "{\n} {}\n{\n\"x\":1}"))
	for _, want := range []int{1, 3, 4} {
		if _, err := objects.Next(); err != nil || objects.Line() != want {
			t.Fatalf("line %d, %v; want line %d", objects.Line(), err, want)
		}
	}
	if _, err := objects.Next(); !errors.Is(err, dc.Invalid) || objects.Line() != 6 {
		t.Errorf("line %d, %v; want an error on line 6", objects.Line(), err)
	}
	if _, err := NewObjects[sample]([]byte(`{"id":`)).Next(); err == nil || errors.Is(err, io.EOF) {
		t.Errorf("half an object: %v", err)
	}
}

type settings struct {
	Name, Format string
	Limit        uint64
	Deep         bool
}

func parseSettings(request string) (s settings, err error) {
	words, err := Words([]byte(request))
	if err != nil {
		return s, err
	}
	err = Apply(words, String("name", "TEXT", &s.Name), Choice("format", &s.Format, "a", "b"),
		Positive("limit", "N", &s.Limit), Flag("deep", &s.Deep))
	return s, err
}

func TestWordsAreEvaluated(t *testing.T) {
	for input, want := range map[string]settings{
		"deep limit=2 limit=2":                       {Deep: true, Limit: 2},
		"deep=true name=":                            {Deep: true},
		"deep=false name=a\u00a0":                    {Name: "a\u00a0"},
		bomUTF8 + "# note\r\nname=a\r\nformat=b\r\n": {Name: "a", Format: "b"},
		`name="a  \"b\xff"`:                          {Name: "a  \"b\xff"},
		"name=a\"b=\xff":                             {Name: "a\"b=\xff"},
		encodeUTF16("name=é\r\n", binary.BigEndian):  {Name: "é"},
	} {
		if got, err := parseSettings(input); err != nil || got != want {
			t.Errorf("%q: got %+v, %v; want %+v", input, got, err, want)
		}
	}
}

func TestWordsAreRefusedByName(t *testing.T) {
	for input, want := range map[string]string{
		"depth":                      `unknown word "depth"; known are name=TEXT format=a|b limit=N deep`,
		"name":                       "name needs a value",
		"name=a name=b":              "name is given twice",
		"deep deep=false":            "deep is given twice",
		"deep=":                      `deep=""`,
		"deep=maybe":                 `deep="maybe"`,
		"format=c":                   `format="c"`,
		"limit=0":                    `limit="0"`,
		"limit=-1":                   `limit="-1"`,
		"limit=18446744073709551616": "limit=",
		`name="a`:                    "not closed",
		`name="a"deep`:               "follows the closing quote",
		"name=\"\xff\"":              "invalid UTF-8",
	} {
		_, err := parseSettings(input)
		wantInvalid(t, input, err, want)
	}
}

func FuzzText(f *testing.F) {
	f.Add("a\t😀\r\nb")
	f.Add(bomUTF16LE + "\x3d\xd8")
	f.Fuzz(func(t *testing.T, text string) {
		if _, err := Text([]byte(text)); err != nil && !errors.Is(err, dc.Invalid) {
			t.Fatal(err)
		}
		if got, err := Text([]byte(encodeUTF16(text, binary.BigEndian))); utf8.ValidString(text) && string(got) != text {
			t.Fatalf("got %q, %v", got, err)
		}
	})
}

// FuzzJSON checks that the standard library reads the same from what is accepted, and that both decoders agree.
func FuzzJSON(f *testing.F) {
	f.Add(`{"id":"a","count":1,"items":[{"data":"AA=="}],"any":[1]}`)
	for input := range refusedJSON {
		f.Add(input)
	}
	f.Fuzz(func(t *testing.T, input string) {
		text := []byte(input)
		first, firstErr := NewObjects[sample](text).Next()
		got, err := JSON[sample](text)
		if !bytes.Equal(text, []byte(input)) {
			t.Fatalf("the input was changed to %q", text)
		}
		if err != nil {
			wantInvalid(t, input, err, "")
			return
		}
		var plain struct {
			ID    *string
			Count uint8
		}
		if err := json.Unmarshal(text, &plain); err != nil || !cmp.Equal(got.ID, plain.ID) || got.Count != plain.Count {
			t.Fatalf("got %+v; encoding/json has %+v, %v", got, plain, err)
		}
		if diff := cmp.Diff(first, got); firstErr != nil || diff != "" {
			t.Fatalf("as a sequence: %v\n%s", firstErr, diff)
		}
	})
}

func FuzzWords(f *testing.F) {
	f.Add("name=\"a b\" deep\n# note")
	f.Fuzz(func(t *testing.T, text string) {
		if _, err := parseSettings(text); err != nil {
			wantInvalid(t, text, err, "")
		}
		if got, err := parseSettings("name=" + strconv.Quote(text)); err != nil || got.Name != text {
			t.Fatalf("quoted, it became %q, %v", got.Name, err)
		}
	})
}
