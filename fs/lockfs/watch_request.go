package lockfs

import (
	"strconv"
	"strings"

	"missingos/srv/client"
	"missingos/srv/dc"
)

const watchUsage = `# Write a request, then read on the same descriptor; or just read, for everything from now on.
#   from=REV      the first revision to tell (default: from now on)
#   path=P        a file, or a directory and what is directly in it, relative to this directory
#   recursive     everything below as well (the default without path)
#   before        also tell what each file was before, with its value
#   progress      also tell now and then up to which revision everything has been told
#   format=json   a JSON object a line (the default), or format=text
`

// A watchRequest is what is written to a watch file.
type watchRequest struct {
	client.LockWatch
	progress bool
	text     bool
}

func parseWatch(dir, request string) (watchRequest, error) {
	r := watchRequest{LockWatch: client.LockWatch{Path: dir}}
	recursive, named := false, false
	for line := range strings.Lines(request) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		for _, word := range strings.Fields(line) {
			name, value, _ := strings.Cut(word, "=")
			switch name {
			case "from":
				rev, err := strconv.ParseUint(value, 10, 64)
				if err != nil {
					return r, dc.Errorf(dc.Invalid, "lock.watch", dir, "from=%s: want a revision", value)
				}
				r.From = dc.Revision(rev)
			case "path":
				named = true
				if value = strings.Trim(value, "/"); value != "" {
					r.Path = join(dir, value)
				}
			case "recursive":
				recursive = true
			case "before":
				r.Before = true
			case "progress":
				r.progress = true
			case "format":
				if value != "json" && value != "text" {
					return r, dc.Errorf(dc.Invalid, "lock.watch", dir, "format=%s: there are json and text", value)
				}
				r.text = value == "text"
			default:
				return r, dc.Errorf(dc.Invalid, "lock.watch", dir, "unknown word %q; known are from=REV path=P recursive before progress format=json|text", word)
			}
		}
	}
	r.Recursive = recursive || !named
	return r, nil
}
