package cut

import (
	"bytes"
	"errors"
	"reflect"
	"testing"

	"missingos/srv/dc"
)

func TestARowThatIsCutShortIsRefused(t *testing.T) {
	want := Row{Key: []byte("key"), Meta: 2, Value: bytes.Repeat([]byte("v"), 200)}
	b := AppendRow(nil, want)
	if got, rest, err := TakeRow(append(b, 'x')); err != nil || string(rest) != "x" || !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, %q, %v", got, rest, err)
	}
	for n := range b {
		if _, _, err := TakeRow(b[:n]); !errors.Is(err, dc.Corrupt) {
			t.Errorf("the first %d bytes: %v", n, err)
		}
	}
}

func FuzzTakeRow(f *testing.F) {
	f.Add(AppendRow(nil, Row{Key: []byte("key"), Value: []byte("value")}))
	f.Add([]byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1})
	f.Fuzz(func(t *testing.T, b []byte) {
		row, _, err := TakeRow(b)
		if err != nil {
			return
		}
		again, rest, err := TakeRow(AppendRow(nil, row))
		if err != nil || len(rest) > 0 || !reflect.DeepEqual(again, row) {
			t.Errorf("%v came back as %v, %q, %v", row, again, rest, err)
		}
	})
}
