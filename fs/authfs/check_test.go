package authfs

import (
	"errors"
	"strings"
	"testing"

	"missingos/srv/dc"
)

func FuzzParseQuestions(f *testing.F) {
	f.Add("user:ada read /dc/kv/pay\n# c\nbob admin \"/dc/kv/a b\"")
	f.Add("job:web write")
	f.Fuzz(func(t *testing.T, text string) {
		questions, err := parseQuestions([]byte(text), []string{"kv"})
		if err != nil && !errors.Is(err, dc.Invalid) {
			t.Errorf("%v is of kind %v", err, dc.KindOf(err))
		}
		for _, q := range questions {
			if tree, _, _ := strings.Cut(q.path, "/"); tree != "kv" && q.path != "" || q.who.Name == "" {
				t.Errorf("accepted %+v", q)
			}
		}
	})
}
