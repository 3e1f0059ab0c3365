// Package rowname gives the file names of the keys of /dc/kv, for the mount and for the services that judge paths.
package rowname

import (
	"strconv"
	"strings"

	"missingos/srv/dc"
)

// Of returns the file name of one segment of a key. What a name cannot be or hold is written as %00, %2E and %25.
func Of(segment string) string {
	switch segment {
	case ".", "..", ".dc":
		return "%2E" + segment[1:]
	}
	if !strings.ContainsAny(segment, "%\x00") {
		return segment
	}
	var b strings.Builder
	for i := 0; i < len(segment); i++ {
		switch rest := segment[i:]; {
		case rest[0] == 0:
			b.WriteString("%00")
		case rest[0] == '%' && isEscape(rest):
			b.WriteString("%25")
		default:
			b.WriteByte(rest[0])
		}
	}
	return b.String()
}

var escapes = strings.NewReplacer("%00", "\x00", "%2E", ".", "%25", "%")

// Key returns the key that a file name, or a path in a table, stands for.
func Key(path string) string {
	if !strings.Contains(path, "%") {
		return path
	}
	return escapes.Replace(path)
}

func isEscape(s string) bool {
	for _, e := range []string{"%00", "%2E", "%25"} {
		if strings.HasPrefix(s, e) {
			return true
		}
	}
	return false
}

// Path returns the path below /dc of a key of a table. The empty key is the table.
func Path(table, key string) string {
	if key == "" {
		return "kv/" + table
	}
	if strings.ContainsAny(key, ".%\x00") {
		segments := strings.Split(key, "/")
		for i, s := range segments {
			segments[i] = Of(s)
		}
		key = strings.Join(segments, "/")
	}
	return "kv/" + table + "/" + key
}

// LockTable returns the table of a lock's name, if that is what dc.RowLock returns for the key.
func LockTable(name, key string) (table uint64, ok bool) {
	parts := strings.Split(name, "/")
	if len(parts) < 3 || key == "" {
		return 0, false
	}
	table, _ = strconv.ParseUint(parts[2], 10, 64) // the comparison fails after an error
	return table, name == dc.RowLock(table, key, true) || name == dc.RowLock(table, key, false)
}
