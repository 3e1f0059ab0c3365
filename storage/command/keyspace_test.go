package command

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"missingos/srv/dc"
)

func FuzzKeyName(f *testing.F) {
	for _, seed := range []string{"a/b", "%2F", "%2f", "%", "%4", "%41", ".", "..", ".dc", "\x00\n", "é\xff", "\ufffd"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if key, ok := KeyOfName(text); ok && KeyName(key) != text {
			t.Errorf("%q is a second name of %q", text, key)
		}
		name := KeyName([]byte(text))
		if key, ok := KeyOfName(name); ok != (text != "") || string(key) != text {
			t.Errorf("the name %q of %q gives %q, %t", name, text, key, ok)
		}
		if !utf8.ValidString(name) || strings.ContainsAny(name, "/\x00\n") ||
			slices.Contains([]string{".", "..", ".dc"}, name) {
			t.Errorf("%q cannot name a file", name)
		}
	})
}

func TestKeyCallCheck(t *testing.T) {
	type ops = []*KeyRequestOp
	put := func(key string) *KeyRequestOp { return &KeyRequestOp{RequestPut: &KeyPutRequest{Key: []byte(key)}} }
	del := func(key, end string) *KeyRequestOp {
		return &KeyRequestOp{RequestDeleteRange: &KeyDeleteRangeRequest{Key: []byte(key), RangeEnd: []byte(end)}}
	}
	txn := func(success ops, failure ...*KeyRequestOp) *KeyRequestOp {
		return &KeyRequestOp{RequestTxn: &KeyTxnRequest{Success: success, Failure: failure}}
	}
	many := func(n int) ops { return slices.Repeat(ops{del("a", "")}, n) }
	large := &KeyPutRequest{Key: []byte("a"), Value: bytes.Repeat([]byte("x"), dc.MaxKeyRequestBytes)}
	for i, c := range []struct {
		op   *KeyRequestOp
		want error
	}{
		{txn(ops{put("a"), del("b", "c"), put("c")}, put("a")), nil},
		{txn(ops{txn(ops{put("a")}, put("a"))}), nil},
		{txn(ops{txn(ops{put("a")}, del("a", ""))}), nil},
		{txn(ops{put("a"), put("a")}), dc.KeyDuplicate},
		{txn(nil, put("b"), del("a", "c")), dc.KeyDuplicate},
		{txn(ops{put("a"), txn(nil, put("a"))}), dc.KeyDuplicate},
		{txn(ops{put("a"), txn(nil, del("a", ""))}), dc.KeyDuplicate},
		{txn(many(128), many(128)...), nil},
		{txn(many(129)), dc.KeyTooManyOps},
		{txn(ops{txn(many(127))}), nil},
		{txn(ops{txn(many(128))}), dc.KeyTooManyOps},
		{txn(slices.Repeat(ops{txn(many(64))}, 64)), dc.KeyTooManyOps},
		{txn(ops{{}}), dc.KeyNotFound},
		{put(""), dc.Invalid},
		{put(strings.Repeat("k", dc.MaxKeySpaceKeyBytes+1)), dc.TooLarge},
		{&KeyRequestOp{RequestPut: large}, dc.TooLarge},
		{&KeyRequestOp{RequestRange: &KeyRangeRequest{Key: []byte("a"), SortTarget: 9}}, dc.Invalid},
	} {
		if err := (&KeyCall{Op: c.op}).Check(); !errors.Is(err, c.want) {
			t.Errorf("call %d gives %v, want %v", i, err, c.want)
		}
	}
}
