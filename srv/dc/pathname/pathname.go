// Package pathname edits paths without changing which file they name.
//
// The functions of package path remove "a/.." as text. If a is a symbolic link, the result names another file than
// the kernel would find. These functions keep every "..", and are for paths that users give.
package pathname

import (
	"path"
	"slices"
	"strings"
)

// Names splits a path, and leaves out empty names and ".".
func Names(p string) []string {
	return slices.DeleteFunc(strings.Split(p, "/"), func(name string) bool { return name == "" || name == "." })
}

// Clean is [path.Clean], except that it keeps "..".
func Clean(p string) string {
	names := Names(p)
	switch {
	case path.IsAbs(p):
		return "/" + strings.Join(names, "/")
	case len(names) == 0:
		return "."
	}
	return strings.Join(names, "/")
}

// Join is [path.Join], except that it keeps "..".
func Join(dir, name string) string {
	if dir == "" {
		return Clean(name)
	}
	return Clean(dir + "/" + name)
}

// Dir is [path.Dir], except that it keeps "..".
func Dir(p string) string {
	dir, _ := path.Split(p)
	return Clean(dir)
}

// Below returns the rest of the absolute path p after the names of root, if it begins with those. The rest keeps a
// trailing slash, and is "." for root itself.
func Below(root, p string) (rest string, ok bool) {
	rest = p
	for _, want := range Names(root) {
		name := ""
		for rest != "" && (name == "" || name == ".") {
			name, rest, _ = strings.Cut(rest, "/")
		}
		if name != want {
			return "", false
		}
	}
	if rest = strings.TrimLeft(rest, "/"); rest == "" {
		return ".", true
	}
	return rest, true
}
