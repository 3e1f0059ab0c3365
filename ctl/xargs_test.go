package ctl

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
)

func TestItemsOfXargs(t *testing.T) {
	for _, c := range []struct {
		input string
		null  bool
		want  []string
		says  string
	}{
		{input: ""},
		{input: "a b\n\n 'c\xff\n", want: []string{"a b", " 'c\xff"}},
		{input: "\xef\xbb\xbfa\r\n\r\nb", want: []string{"a", "b"}},
		{input: "\xff\xfea\x00\r\x00\n\x00", want: []string{"a"}},
		{input: "\xff\xfea\r\n\x00\x00b", null: true, want: []string{"\xff\xfea\r\n", "", "b"}},
		{input: "a\nb\x00c", says: "line 2 of the input contains a NUL"},
		{input: strings.Repeat("a", maxItemBytes), says: "maxItemBytes"},
		{input: strings.Repeat("\n", maxXargsItems+1), says: "maxXargsItems"},
	} {
		got, err := readItems(strings.NewReader(c.input), c.null)
		if !slices.Equal(got, c.want) || (err == nil) != (c.says == "") ||
			err != nil && !strings.Contains(err.Error(), c.says) {
			t.Errorf("%.40q: got %q, %v; want %q, %s", c.input, got, err, c.want, c.says)
		}
	}
}

// runTemplate runs a task's command as a node would, for a caller whose mount is /mnt/dc.
func runTemplate(t *testing.T, command []string, items ...string) string {
	t.Helper()
	cmd := exec.Command("/bin/sh")
	cmd.Stdin = strings.NewReader(newCommandTemplate(command, "/mnt/dc").line(items))
	cmd.Dir, cmd.Env = t.TempDir(), []string{"PATH=/usr/bin:/bin", "DC_ROOT=/dc", "LANG=C.UTF-8"}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Errorf("%q with %q: %v: %s", command, items, err, out)
	}
	return string(out)
}

func TestCommandsOfXargs(t *testing.T) {
	for _, c := range []struct {
		command, items []string
		want           string
	}{
		{[]string{"printf", "<%s>", "$PATH"}, []string{"a b", ""}, "<$PATH><a b><>"},
		{[]string{"printf", "<%s>", "{}.png", "to"}, []string{"a", "{}"}, "<a.png><{}.png><to>"},
		{[]string{"printf '<%s>' {} to"}, []string{"a b", "c"}, "<a b><c><to>"},
		{[]string{"printf $((({} + 1) * {}))"}, []string{"3"}, "12"},
		{[]string{`printf %s \{} {}`}, []string{"a"}, "{}a"},
		{[]string{"flock", "-w", "5", "f", "-c", "printf %s {}"}, []string{"$(echo a)"}, "$(echo a)"},
		{[]string{"flock", "f", "echo", "-c", "<{}>"}, []string{"a"}, "-c <a>\n"},
		{[]string{"sh", "-c", "{}"}, []string{"printf a; printf b"}, "ab"},
		{[]string{"echo", "of=/mnt/dc/x", "/a/mnt/dc/"}, []string{"/mnt/dc/y"}, "of=/dc/x /a/mnt/dc/ /dc/y\n"},
		{[]string{"echo /mnt/dc/x {}"}, []string{"/mnt/dc", "/mnt/dcx"}, "/dc/x /dc /mnt/dcx\n"},
	} {
		if got := runTemplate(t, c.command, c.items...); got != c.want {
			t.Errorf("%q with %q: got %q, want %q", c.command, c.items, got, c.want)
		}
	}
}

func FuzzItemsStayText(f *testing.F) {
	var everyByte []byte
	for b := range 255 {
		everyByte = append(everyByte, byte(b+1))
	}
	f.Add(string(everyByte))
	f.Add("$(echo a) `echo b` $PATH /*  '; echo c; ' \"\\\nE\n{}\xc3'\x00\x00")
	f.Fuzz(func(t *testing.T, input string) {
		bindScript(input, 2)
		findScript(strings.Fields(input))
		_, _ = readItems(strings.NewReader(input), false)
		items, _ := readItems(strings.NewReader(input), true)
		for _, item := range items[:min(len(items), 2)] {
			for _, command := range [][]string{
				{"printf", `<%s>\n`},
				{`printf '<%s>\n'`},
				{"sh", "-c", `printf '<%s>\n' "$1"`, "sh", "{}"},
				{"sh", "-ec", `printf '%s\n' '<{}>'`},
				{"# it's\n" + `printf '%s\n' "$(printf '<%s>' {})"`},
				{"cat <<E\n<{}>\nE"},
				{"env", "bash", "-o", "pipefail", "-c", "--", `printf '%s\n' "<{}>"`},
			} {
				if got := runTemplate(t, command, item); got != "<"+item+">\n" && !strings.HasPrefix(item, "/mnt/dc") {
					t.Errorf("%q with %q: got %q", command, item, got)
				}
			}
		}
	})
}
