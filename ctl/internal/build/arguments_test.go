package build

import (
	"regexp"
	"strings"
	"testing"
)

var mark = regexp.MustCompile(`(?m)^ARG dc_cache_\w{16}=\n`)

func TestAMarkPrecedesEachUseOfAnArgument(t *testing.T) {
	for _, want := range []string{ // with @ for a mark
		"ARG V\nFROM a:$V\nRUN echo $V\nENV PATH=$PATH\nCMD echo $V\n# ENV X=$V\n",
		"FROM a\narg V=1\n@  env X=${V:-a}\n@COPY a /$V",
		"FROM a\r\nARG V\r\n@ENV A=1 \\ \r\n\r\n# b\r\n  USER=$V\r\nRUN a \\\r\n  env $V\r\n",
		"\ufeff# escape=`\nFROM a\nARG V\nRUN a `\n env $V\nWORKDIR a\\\n@USER $V\n",
		"FROM a\nARG V\nRUN <<A cat - <<-'B'\nenv $V\nA\nenv $V \\\n\tB\n@USER $V\n",
		"FROM a\nARG V\nRUN echo $((1 <<2))\n@USER $V\n",
	} {
		marked := markArguments(strings.ReplaceAll(want, "@", ""), nil)
		if got := mark.ReplaceAllString(string(marked), "@"); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestAMarkChangesWithItsArgument(t *testing.T) {
	const file = "ARG A=1\nARG B=$A\nARG C\nFROM a\nARG B\nENV X=$B\n"
	markOf := func(file string, args ...string) string { return string(mark.Find(markArguments(file, args))) }
	for name, got := range map[string]string{
		"its value": markOf(file, "B=2"), "that of its default": markOf(file, "A=2"),
		"a default": markOf(strings.Replace(file, "A=1", "A=2", 1)),
	} {
		if got == markOf(file) {
			t.Errorf("a change of %s is missed", name)
		}
	}
	if markOf(file, "C=2") != markOf(file) {
		t.Error("another argument has changed it")
	}
}

func FuzzMarksOnlyAddLines(f *testing.F) {
	f.Add("FROM a\nARG V\nRUN <<A \\\n b\nA\nUSER $V \\")
	f.Fuzz(func(t *testing.T, file string) {
		if got := mark.ReplaceAll(markArguments(file, nil), nil); string(got) != mark.ReplaceAllString(file, "") {
			t.Errorf("got %q", got)
		}
	})
}
