package kvfs

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"unicode/utf8"

	"missingos/srv/dc"
)

// hashMark separates the start of a key from its hash in a shortened name. No other name contains it.
const hashMark = "%~"

var (
	flatEscape   = strings.NewReplacer("/", "%2F", "%2F", "%252F", hashMark, "%25~")
	flatUnescape = strings.NewReplacer("%2F", "/", "%00", "\x00", "%2E", ".", "%25", "%")
)

// flatName writes a whole key or an indexed value as one file name: like a row's name, and with %2F for a slash.
func flatName(text string) string { return flatEscape.Replace(nameOf(text)) }

// entryName returns the name of a row in the directory of a value. A key that is too long for a name is shortened.
func entryName(key string) string {
	if name := flatName(key); len(name) <= dc.MaxNameBytes {
		return name
	}
	sum := sha256.Sum256([]byte(key))
	suffix := fmt.Sprintf("%s%x", hashMark, sum[:16])
	start := key[:min(len(key), dc.MaxNameBytes)]
	for len(flatName(start))+len(suffix) > dc.MaxNameBytes {
		_, size := utf8.DecodeLastRuneInString(start)
		start = start[:len(start)-size]
	}
	return flatName(start) + suffix
}

// entryKey is the inverse of entryName. For a shortened name it returns the start of the key.
func entryKey(name string) (key string, shortened bool) {
	name, _, shortened = strings.Cut(name, hashMark)
	return flatUnescape.Replace(name), shortened
}
