package ctl

import (
	"strings"
	"testing"
)

func TestTheLinesOfOneProgram(t *testing.T) {
	const (
		log    = "0| proxy| a| b\n1| other| c\n1| migrate| d\n0| " + missingLines + "]\n0| proxy|\n"
		stderr = "proxy| a\nplain\n\nproxy| \nlast"
	)
	for _, c := range []struct{ text, program, want string }{
		{log, "proxy", "0| a| b\n0| " + missingLines + "]\n"},
		{log, "command", "1| other| c\n0| " + missingLines + "]\n0| proxy|\n"},
		{stderr, "proxy", "a\n\n"},
		{stderr, "command", "plain\n\nlast"},
		{stderr, "migrate", ""},
	} {
		var got strings.Builder
		names := &programNames{names: []string{"migrate", "proxy"}}
		lines := &programLines{to: &got, program: c.program, all: names, numbered: c.text == log}
		for i := range len(c.text) {
			_, _ = lines.Write([]byte{c.text[i]})
		}
		if err := lines.flush(); err != nil || got.String() != c.want {
			t.Errorf("%s of %q: got %q, %v; want %q", c.program, c.text, &got, err, c.want)
		}
	}
}
