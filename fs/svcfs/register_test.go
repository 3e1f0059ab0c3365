package svcfs

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"missingos/srv/dc"
)

func TestRegistrationsAsPeopleSaveThem(t *testing.T) {
	want := []registration{{"db", 5432}, {"web", 80}}
	for _, text := range []string{
		"db 5432\nweb 80\n", "db 5432\nweb 80", "\ufeffdb\t5432\r\n\r\n# a comment\r\n web  80 \r\n",
	} {
		if got, err := parseRegistrations([]byte(text)); err != nil || !slices.Equal(got, want) {
			t.Errorf("%q: got %v, %v; want %v", text, got, err, want)
		}
	}
}

func FuzzRegistrations(f *testing.F) {
	for _, seed := range []string{"db 5432\n", "db\n", "db 0", "db 65536", "a 1 2", "# x\r\nb 2", "\xff\xfed\x00"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		list, err := parseRegistrations(data)
		if err != nil && !errors.Is(err, dc.Invalid) {
			t.Fatalf("got %v; want Invalid", err)
		}
		text := []byte("\n")
		for _, r := range list {
			text = fmt.Appendf(text, "%s %d\n", r.name, r.port)
		}
		if again, err := parseRegistrations(text); err == nil && !slices.Equal(again, list) {
			t.Fatalf("%q reads as %v, and then as %v", data, list, again)
		}
	})
}
