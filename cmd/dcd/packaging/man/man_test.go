package main

import (
	"strings"
	"testing"
)

// tests/package formats the real pages with man(1).

func TestPages(t *testing.T) {
	long, word := strings.Repeat("some words ", 20), strings.Repeat("x", 40)
	for _, tt := range []struct{ name, markdown, want string }{
		{"name", "# /dc/kv: key-value tables", ".SH NAME\ndc-kv \\- key\\-value tables\n"},
		{"link to a page", "[locks](dc-lock.md#x)", `locks [\fBdc\-lock\fR(7)]`},
		{"link to a file", "[`e`](../errors.md)", `\fBe\fR [\fIdocs/errors.md\fR]`},
		{"link within the page", "see [this](#x).", "see this"},
		{"code", "```\n.a 'b' -\\\n```", "\\&.a \\(aqb\\(aq \\-\\e\n"},
		{"narrow table", "| a | b |\n|---|---|\n| one | three |\n", "lw(3n) lw(5n).\n"},
		{"wide table", "| a | b |\n|---|---|\n| one | " + long + " |\n", "lw(3n) lx.\n"},
		{"table that cannot fit", "| a | b |\n|---|---|\n| " + word + " | " + word + " |\n", ".TP\n\\&" + word},
	} {
		if got := string(render("dc-kv.7", "1", []byte(tt.markdown), "")); !strings.Contains(got, tt.want) {
			t.Errorf("%s: want %q in:\n%s", tt.name, tt.want, got)
		}
	}
}

const help = `# dcd verb

flags:
  --a N      the first
             flag
  --bb TIME  the second
  --ccc TIME the third
  --quite-long-flag the fourth

example:
  x   # y
`

func TestHelp(t *testing.T) {
	got := helpToRoff(help)
	for _, want := range []string{
		`\fB\-\-a N\fR` + "\nthe first\nflag\n", `\fB\-\-ccc TIME\fR` + "\nthe third\n",
		`\fB\-\-quite\-long\-flag\fR` + "\nthe fourth\n", ".EX\n  x   # y\n.EE\n", ".SS dcd verb\n",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("want %q in:\n%s", want, got)
		}
	}
}

func FuzzHelp(f *testing.F) {
	f.Add(help)
	f.Fuzz(func(t *testing.T, help string) {
		if got := helpToRoff(help + "\n.so x"); strings.Contains(got, "\n.so") {
			t.Errorf("text became a request:\n%s", got)
		}
	})
}
