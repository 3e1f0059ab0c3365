package kvfs

import (
	"strconv"
	"strings"

	"missingos/srv/client"
	"missingos/srv/dc"
)

type watchRequest struct {
	client.KVWatch
	progress bool
}

func parseWatch(request []byte) (r watchRequest, err error) {
	words, err := fields(string(request))
	for i := 0; i < len(words) && err == nil; i++ {
		switch name, value, _ := strings.Cut(words[i], "="); name {
		case "from":
			r.From, err = parseRevision(value)
		case "after":
			r.After = value
		case "prefix":
			r.Prefix = value
		case "progress":
			r.progress = true
		default:
			err = dc.Errorf(dc.Invalid, "kv.watch", "", "unknown word %q; known are from=REVISION after=KEY prefix=TEXT progress", words[i])
		}
	}
	if err == nil && r.After != "" && r.From == 0 {
		err = dc.Errorf(dc.Invalid, "kv.watch", "", "after= needs from=")
	}
	return r, err
}

func parseRevision(word string) (dc.Revision, error) {
	n, err := strconv.ParseUint(word, 10, 63)
	if err != nil || n == 0 {
		return 0, dc.Errorf(dc.Invalid, "", "", "%q is not a revision; .dc/stat has the latest", word)
	}
	return dc.Revision(n), nil
}
