package command

import (
	"bytes"
	"encoding/hex"
	"strings"
	"unicode/utf8"
)

// KeyName returns the name of a key's file. It has %XX for a slash, a percent sign, an ASCII control character, a byte
// that is not UTF-8, and the first dot of ".", ".." and ".dc".
func KeyName(key []byte) string {
	const digits = "0123456789ABCDEF"
	reserved := string(key) == "." || string(key) == ".." || string(key) == ".dc"
	var name strings.Builder
	name.Grow(len(key) + 16)
	for i := 0; i < len(key); {
		r, n := utf8.DecodeRune(key[i:])
		if r == '/' || r == '%' || r < ' ' || r == 0x7f || r == utf8.RuneError && n == 1 || reserved && i == 0 {
			name.Write([]byte{'%', digits[key[i]>>4], digits[key[i]&15]})
		} else {
			name.Write(key[i : i+n])
		}
		i += n
	}
	return name.String()
}

// KeyOfName is the inverse of KeyName. ok is false if no key has that name.
func KeyOfName(name string) (key []byte, ok bool) {
	key = make([]byte, 0, len(name))
	for i := 0; i < len(name); i++ {
		if name[i] != '%' {
			key = append(key, name[i])
			continue
		}
		var err error
		if key, err = hex.AppendDecode(key, []byte(name[i+1:min(i+3, len(name))])); err != nil {
			return nil, false
		}
		i += 2
	}
	return key, name != "" && KeyName(key) == name
}

// KeyInRange tells whether k is in the range that etcd's key and range_end describe.
func KeyInRange(k, key, end []byte) bool {
	if len(end) == 0 {
		return bytes.Equal(k, key)
	}
	return bytes.Compare(k, key) >= 0 && (string(end) == "\x00" || bytes.Compare(k, end) < 0)
}
