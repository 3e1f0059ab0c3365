package dc

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"strings"
)

// Routes is how many routes a hashed table has.
const Routes = 1 << 16

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Route is what decides in which range of its table a key is: the name of its row, which is the key up to the first slash, or, in a hashed table,
// four hexadecimal digits of that name's CRC-32C. Routes and the bounds of ranges compare as bytes. The result may share key's bytes.
func Route(key []byte, hashed bool) []byte {
	row, _, _ := bytes.Cut(key, []byte{'/'})
	if !hashed {
		return row
	}
	// A CRC is linear, so names that count upwards would fall into a pattern; the multiplication mixes it (Knuth, TAOCP 6.4).
	return HashRoute(int(crc32.Checksum(row, castagnoli) * 2654435761 >> 16))
}

// HashRoute writes the nth of the routes of a hashed table.
func HashRoute(n int) []byte {
	const digits = "0123456789abcdef"
	return []byte{digits[n>>12&15], digits[n>>8&15], digits[n>>4&15], digits[n&15]}
}

// CheckHashRoute tells what is wrong with a bound of a hashed table's range.
func CheckHashRoute(op string, route []byte) error {
	if len(route) != 4 || strings.Trim(string(route), "0123456789abcdef") != "" {
		return &Error{Op: op, Kind: Invalid, Err: fmt.Errorf("the table is hashed: bounds of its ranges are four digits of 0-9a-f, like 8000, not %.40q", route)}
	}
	return nil
}

// CompareKeys orders the keys of a table as scans do: as paths, so that all below "a" comes before "a-b".
func CompareKeys(a, b []byte) int {
	n := 0
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	switch {
	case n == len(a) || n == len(b):
		return len(a) - len(b)
	case a[n] == '/':
		return -1
	case b[n] == '/':
		return 1
	}
	return int(a[n]) - int(b[n])
}

// Reasons that the groups of a table and their client both give.
const (
	TableHasRows      = "the table has rows; `echo drop > .dc/ctl` in it drops it with them"
	TableHasNoHistory = "the table keeps no history; its owner can: echo history 1h > .dc/ctl"
)
