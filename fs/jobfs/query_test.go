package jobfs

import (
	"errors"
	"strings"
	"testing"

	"missingos/srv/dc"
)

func TestAQueryIsStrict(t *testing.T) {
	for request, says := range map[string]string{
		`{}`: "",
		`{"since_ms": 0, "mine": true, "names": ["a"]}`: "",
		`{"id": 1}`:                   "id",
		`{"ids": [-1]}`:               "ids",
		`{"ids": []}`:                 "a list is empty",
		`{"uids": []}`:                "a list is empty",
		`{"ids": null}`:               "null",
		`{"ids": [1], "since_ms": 1}`: "exclude each other",
	} {
		_, err := parseQuery([]byte(request))
		if (err == nil) != (says == "") || err != nil && !strings.Contains(err.Error(), says) {
			t.Errorf("%s: got %v, want %q", request, err, says)
		}
	}
}

func FuzzQuery(f *testing.F) {
	f.Add([]byte(`{"ids": [1, 2], "uids": [0], "names": ["a"], "mine": true}`))
	f.Add([]byte(`{"since_ms": 5}`))
	f.Fuzz(func(t *testing.T, request []byte) {
		if _, err := parseQuery(request); err != nil && !errors.Is(err, dc.Invalid) {
			t.Errorf("got %v, want an error of the kind Invalid", err)
		}
	})
}
