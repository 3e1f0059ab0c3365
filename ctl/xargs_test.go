package ctl

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
)

func itemsIn(input string, null bool) (items []string, err error) {
	err = readItems(strings.NewReader(input), null, func(item string) bool {
		items = append(items, item)
		return true
	})
	return items, err
}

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
		{input: "a\rb\r", says: "CR alone"},
		{input: "a\rb\n", want: []string{"a\rb"}},
		{input: "a\nb\x00c", want: []string{"a"}, says: "line 2 of the input contains a NUL"},
		{input: strings.Repeat("a", maxItemBytes), says: "maxItemBytes"},
	} {
		got, err := itemsIn(c.input, c.null)
		if !slices.Equal(got, c.want) || (err == nil) != (c.says == "") ||
			err != nil && !strings.Contains(err.Error(), c.says) {
			t.Errorf("%.40q: got %q, %v; want %q, %s", c.input, got, err, c.want, c.says)
		}
	}
}

// runTemplate runs a task's command as a node would, for a caller whose mount is /mnt/dc.
func runTemplate(t *testing.T, command []string, items ...string) string {
	t.Helper()
	template, err := newCommandTemplate(command, "/mnt/dc", len(items) > 1)
	if err != nil {
		t.Fatalf("%q: %v", command, err)
	}
	cmd := exec.Command("/bin/sh")
	cmd.Stdin = strings.NewReader(template.line(items))
	cmd.Dir, cmd.Env = t.TempDir(), []string{"PATH=/usr/bin:/bin", "DC_ROOT=/dc", "LANG=C.UTF-8"}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Errorf("%q with %.200q: %v: %.200s", command, items[:min(len(items), 3)], err, out)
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
		{[]string{"printf '<%s>' {}.bak old/{} {}-{}"}, []string{"a", "b"}, "<a.bak><b.bak><old/a><old/b><a-a><b-b>"},
		{[]string{`printf '<%s>' "{}" '{}' "my dir/{}"`}, []string{"a", "b"}, "<a><b><a><b><my dir/a><my dir/b>"},
		{[]string{`printf '<%s>' "$(dirname {})/x{}"`}, []string{"a/1", "b/2"}, "<a/xa/1><b/xb/2>"},
		{[]string{"echo \"$(echo {}.x)\" `echo y{}`"}, []string{"a", "b"}, "a.x b.x ya yb\n"},
		{[]string{`for f in {}.x; do printf '<%s>' "$f"; done # > {}`}, []string{"a b", "c"}, "<a b.x><c.x>"},
		{
			[]string{"bash", "-c", `a=(/mnt/dc/{} $'\t{}\t'); printf '<%s>' "${a[@]}"`},
			[]string{"a", "b"},
			"</dc/a></dc/b><\ta\t><\tb\t>",
		},
		{[]string{`all="{}"; printf '<%s>' "got {}" "$all"`}, []string{"a", "b"}, "<got a b><a b>"},
		{[]string{"cat <<E\nit's {}\nE"}, []string{"a", "b"}, "it's a b\n"},
		{[]string{`printf %s "$(case x in x) printf '<%s>' '{}';; esac)" $HOME{} "${x:-{}}"`}, []string{"*"}, "<*>**"},
		{[]string{"echo $(dirname {})/x{} n=$(echo {} | wc -w)"}, []string{"a/1", "b/2"}, "a/xa/1 b/xb/2 n=2\n"},
		{[]string{`echo "$(basename {}):{}" $(basename -a {})`}, []string{"a/1", "b/2"}, "1:a/1 2:b/2 1 2\n"},
		{[]string{`echo "got $(echo {}) too" $(($(echo {} | wc -w) + 1))`}, []string{"a", "b"}, "got a b too 3\n"},
		{[]string{"echo", "python3", "-u", "x.py", "-c", "{}"}, []string{"a", "b"}, "python3 -u x.py -c a b\n"},
		{[]string{"printf '\xe9%s' {}"}, []string{"a"}, "\xe9a"},
		{[]string{`echo ${#} {"".} 's{/}{.}' {}`}, []string{"a"}, "0 {.} s{/}{.} a\n"},
	} {
		if got := runTemplate(t, c.command, c.items...); got != c.want {
			t.Errorf("%q with %q: got %q, want %q", c.command, c.items, got, c.want)
		}
	}
}

func TestXargsRefusesCommandsThatWouldNotDoWhatTheySay(t *testing.T) {
	for _, c := range []struct {
		command []string
		batches bool
	}{
		{[]string{"sort x > {}.out"}, true},
		{[]string{`wc -l < "{}"`}, true},
		{[]string{"f={}; rm $f.bak"}, true},
		{[]string{`f="{}.bak"; rm $f`}, true},
		{[]string{"cd {} && rm -r build"}, true},
		{[]string{"[ -s {} ] || rm {}"}, true},
		{[]string{"case {} in *.c) ;; esac"}, true},
		{[]string{"xargs rm <<E\n{}.bak\nE"}, true},
		{[]string{`timeout 5 sh -c "rm {}.bak"`}, true},
		{[]string{`ssh host "rm {}.bak"`}, true},
		{[]string{"sh", "-c", "{}"}, true},
		{[]string{"rm -r $(dirname {})/build"}, true},
		{[]string{"python3", "-c", "print('{}')"}, true},
		{[]string{`perl -e 'unlink "{}.bak"'`}, true},
		{[]string{`rm -rf "out/$(basename {})"`}, true},
		{[]string{`rm -rf "out/$(basename -a {})"`}, true},
		{[]string{`d=$(dirname {}); rm -r $d/build`}, true},
		{[]string{`d=$(basename {}); rm -rf "out/$d"`}, true},
		{[]string{`rm $(realpath {})~`}, true},
		{[]string{`rm -r $(dirname {})_old`}, true},
		{[]string{`rm -r $(dirname {})"/build"`}, true},
		{[]string{`rm -r $(dirname {})" old"`}, true},
		{[]string{`rm $(realpath {})$SUFFIX`}, true},
		{[]string{`rm old-$(realpath {})`}, true},
		{[]string{"rm `realpath {}`~"}, true},
		{[]string{`rm ${x:-$(realpath {})}~`}, true},
		{[]string{"python3", "-u", "-c", "print('{}')"}, true},
		{[]string{"python3", "-W", "ignore", "-c", "print('{}')"}, true},
		{[]string{`perl -w -e 'unlink "{}"'`}, true},
		{[]string{"perl", "-le", "print '{}'"}, true},
		{[]string{"perl", "-ne", "print '{}'"}, true},
		{[]string{"./{} arg"}, true},
		{[]string{"./{}", "arg"}, true},
		{[]string{"rm {}.bak; fi"}, true},
		{[]string{"cat <<'E'\n{}\nE"}, false},
		{[]string{"echo ${}"}, false},
		{[]string{"mv", "{}", "{.}.txt"}, false},
		{[]string{"cp {} out/{/}"}, false},
		{[]string{"sort {} > part{#}"}, false},
	} {
		_, err := newCommandTemplate(c.command, "/dc", c.batches)
		if err == nil || !strings.Contains(err.Error(), "{}") {
			t.Errorf("%q: got %v", c.command, err)
		}
	}
}

func TestBatchesThatDoNotFitAreDivided(t *testing.T) {
	for _, c := range []struct {
		command       []string
		item          string
		items, copies int
	}{
		{[]string{"/bin/echo {}"}, "1", 12_000, 1},
		{[]string{"/bin/echo {}.a /mnt/dc/{}"}, strings.Repeat("x", 900), 2000, 2},
		{[]string{`/bin/echo " {}"`}, strings.Repeat("x", 900), 300, 1},
		{[]string{"/bin/echo", "{}", "{}{}"}, strings.Repeat("x", 60), 20_000, 2},
	} {
		template, err := newCommandTemplate(c.command, "/mnt/dc", true)
		if err != nil {
			t.Fatal(err)
		}
		items, words := slices.Repeat([]string{c.item}, c.items), 0
		batches := slices.Collect(template.batches(slices.Values(items), len(items)))
		for _, batch := range batches {
			words += len(strings.Fields(runTemplate(t, c.command, batch...)))
		}
		if words != c.items*c.copies || len(batches) > 5 {
			t.Errorf("%q: %d words in %d batches", c.command, words, len(batches))
		}
		got := slices.Collect(template.batches(slices.Values(items[:5]), 2))
		if !slices.EqualFunc(got, [][]string{items[:2], items[:2], items[:1]}, slices.Equal) {
			t.Errorf("%q: the small batches are %.10q", c.command, got)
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
	f.Add("a=({}) b \"$(c {})/{}\" `d \\`{}\\`` <<E\n{}\nE")
	f.Fuzz(func(t *testing.T, input string) {
		if script, err := parseScript(input, true); err == nil {
			script.bind(1, 2)
		}
		findScript(strings.Fields(input))
		_, _ = itemsIn(input, false)
		items, _ := itemsIn(input, true)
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
