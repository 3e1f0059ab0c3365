package lockfs

import (
	"errors"
	"slices"
	"strings"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

const watchUsage = `# Write a request, then read on the same descriptor; or just read, for everything from now on.
#   from=REV      the first revision to report (default: from now on)
#   path=P        a file, or a directory and what is directly in it, relative to this directory
#   recursive     everything below as well (the default without path)
#   before        also report each file's previous state, with its value
#   progress      also report periodically up to which revision all events were sent
#   format=json   one JSON object per line (the default), or format=text
`

// A watchRequest is what is written to a watch file.
type watchRequest struct {
	client.LockWatch
	progress bool
	text     bool
}

func parseWatch(dir, request string) (watchRequest, error) {
	r := watchRequest{LockWatch: client.LockWatch{Path: dir}}
	words, err := strict.Words([]byte(request))
	if err != nil {
		return r, dc.Wrap(err, "lock.watch", dir)
	}
	r.Recursive = !slices.ContainsFunc(words, func(word string) bool { return strings.HasPrefix(word, "path=") })
	format := "json"
	err = strict.Apply(words,
		strict.Positive("from", "REV", &r.From),
		strict.Value("path", "P", func(value string) (err error) {
			r.Path, err = below(dir, trim(value))
			return err
		}),
		strict.Flag("recursive", &r.Recursive),
		strict.Flag("before", &r.Before),
		strict.Flag("progress", &r.progress),
		strict.Choice("format", &format, "json", "text"),
	)
	if r.text = format == "text"; err == nil && r.text && r.Before {
		err = dc.Errorf(dc.Invalid, "", "", "before can only be used with format=json")
	}
	return r, dc.Wrap(err, "lock.watch", dir)
}

// below returns the path to watch. It refuses one that no file can have, for which a watch would wait forever.
func below(dir, path string) (string, error) {
	if path == "" {
		return dir, nil
	}
	for name := range strings.SplitSeq(path, "/") {
		if name == "" || name == "." || name == ".." {
			return "", errors.New(`a path cannot contain "//", "." or ".."`)
		}
	}
	return join(dir, path), nil
}
