package kvfs

import (
	"strconv"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

type watchRequest struct {
	client.KVWatch
	progress bool
}

func parseWatch(request []byte) (r watchRequest, err error) {
	words, err := strict.WordsFunc(request, cutWord)
	if err == nil {
		err = strict.Apply(words,
			revisionOption("from", &r.From),
			strict.String("after", "KEY", &r.After),
			strict.String("prefix", "TEXT", &r.Prefix),
			strict.Flag("progress", &r.progress),
		)
	}
	if err == nil && r.After != "" && r.From == 0 {
		err = dc.Errorf(dc.Invalid, "", "", "after= needs from=")
	}
	return r, dc.Wrap(err, "kv.watch", "")
}

func revisionOption(name string, to *dc.Revision) strict.Option {
	return strict.Value(name, "REVISION", func(value string) (err error) {
		*to, err = parseRevision(value)
		return err
	})
}

func parseRevision(word string) (dc.Revision, error) {
	n, err := strconv.ParseUint(word, 10, 63)
	if err != nil || n == 0 {
		return 0, dc.Errorf(dc.Invalid, "", "", "%q is not a revision; .dc/stat has the latest", word)
	}
	return dc.Revision(n), nil
}
