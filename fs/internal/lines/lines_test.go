package lines

import (
	"context"
	"os"
	"slices"
	"strings"
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

func noError(context.Context) error { return nil }

var verbs = Verbs{
	{Name: "drain"},
	{Name: "undrain"},
	{Name: "scale", Usage: "N"},
	{Name: "label", Usage: "KEY=VALUE ..."},
	{Name: "rollback", Usage: "[VERSION]", CheckBare: noError},
	{Name: "drop", CheckBare: noError},
	{Name: "drop-index", Usage: "NAME"},
}

// play returns the commands that have run, with "!" for each call that has failed and "." for the close.
func play(writes []string) string {
	var log []string
	f := Spec{Grammar: verbs, MaxBytes: dc.MaxCtlBytes, Run: func(_ context.Context, text []byte) error {
		for line := range strings.Lines(string(strict.TrimBOM(text))) {
			words := strict.Fields(line)
			if len(words) == 0 || words[0][0] == '#' {
				continue
			} else if _, known := verbs.find(words[0]); !known {
				return dc.Invalid
			}
			log = append(log, strings.Join(words, " "))
		}
		return nil
	}}
	var s State
	note := func(next State, err error) {
		if s = next; err != nil {
			log = append(log, "!")
		}
	}
	for _, w := range writes {
		note(f.Write(dc.WithPrincipal(context.Background(), dc.Principal{PID: uint32(os.Getpid())}), s, []byte(w)))
	}
	log = append(log, ".")
	note(f.End(context.Background(), s))
	return strings.Join(log, "|")
}

func TestWhatRunsAndWhen(t *testing.T) {
	for writes, want := range map[string]string{
		"drain":                        "drain|.",
		"scale 3|scale 4|bogus|drain":  "scale 3|scale 4|!|drain|.",
		"scale 3 ":                     "scale 3|.",
		"drain|\n|undrain|\r|\n":       "drain|undrain|.",
		"drain\nscale 3":               "drain|scale 3|.",
		"rollback":                     ".|rollback",
		"rollback|drain":               "rollback|drain|.",
		"rollback |1|2|\n":             "rollback 12|.",
		"rollback| |1":                 ".|rollback 1",
		"drop|-index a\n":              "drop-index a|.",
		"label a=|drain|\n":            "label a=drain|.",
		"label a=|label b=":            "label a=|.|label b=",
		"label a=\xc3|\xa9\n":          "label a=é|.",
		"\xef|\xbb|\xbf|drain\n":       "drain|.",
		"# do not |drain\n":            ".",
		"# comment|drain":              "drain|.",
		"un|drain\n|scale 1\n":         "!|!|scale 1|.",
		"bogus |drain|\n|scale 1\n":    "!|!|scale 1|.",
		"bogus| |drain\n":              "!|!|.",
		"scale 1|2\n":                  "scale 1|!|.",
		"scale |1\nscale 2|3\n":        "scale 1|scale 23|.",
		"s|c|x|d|r|a|i|n|\n|scale 1\n": "!|!|!|!|!|!|scale 1|.",
	} {
		if got := play(strings.Split(writes, "|")); got != want {
			t.Errorf("%q: got %q, want %q", writes, got, want)
		}
	}
}

func TestTheEndOfAFullBufferEndsNoCommand(t *testing.T) {
	if got := play([]string{strings.Repeat("\n", 4096-7) + "scale 1", "2\n"}); got != "scale 12|." {
		t.Errorf("got %q", got)
	}
}

func TestAnInterruptedWriteCanBeRepeatedAndLeavesNoHalf(t *testing.T) {
	var ran string
	f := Spec{Grammar: verbs, MaxBytes: dc.KiB, Run: func(_ context.Context, text []byte) error {
		ran = string(text)
		return dc.Errorf(dc.Interrupted, "", "", "a signal")
	}}
	var s State
	for _, w := range []string{"rollback", " 1\n", " 1\n"} {
		s, _ = f.Write(t.Context(), s, []byte(w))
	}
	if _, err := f.End(t.Context(), s); err == nil || ran != "rollback 1\n" {
		t.Errorf("ran %q last, and the close returned %v", ran, err)
	}
}

// FuzzCuts cuts a line after each byte whose bit is set. It must run whole, or a write must fail.
func FuzzCuts(f *testing.F) {
	commands := []string{"undrain", "scale 12", "rollback 12", "label a=b c=é", "drop-index a"}
	for i := range commands {
		f.Add(uint8(i), ^uint16(0), "\xef\xbb\xbf| |#|\xff")
		for bit := range 16 {
			f.Add(uint8(i), uint16(1)<<bit, "")
		}
	}
	f.Fuzz(func(t *testing.T, which uint8, cuts uint16, anything string) {
		play(strings.Split(anything, "|"))
		command, writes := commands[int(which)%len(commands)], []string{""}
		for i := range len(command) {
			if writes[len(writes)-1] += command[i : i+1]; cuts>>i&1 != 0 {
				writes = append(writes, "")
			}
		}
		writes[len(writes)-1] += "\n"
		got := play(writes)
		mayFail := len(writes[0]) > 1 && !slices.Contains([]string{"scale", "rollback"}, strings.TrimSpace(writes[0]))
		if got != command+"|." && !(mayFail && strings.Contains(got, "!")) {
			t.Errorf("%q: got %q", writes, got)
		}
	})
}
