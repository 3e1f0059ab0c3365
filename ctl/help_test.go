package ctl

import (
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestHelpHasEveryCommandInOneGroup(t *testing.T) {
	_, out, _ := run(t, "", "", "help")
	_, groups, _ := strings.Cut(out, "\n"+helpGroups[0].heading+":")
	for _, c := range Commands() {
		if n := strings.Count(groups, "\n  "+c.Name()+"  "); n != 1 {
			t.Errorf("%s is in %d of helpGroups, want 1", c.Name(), n)
		}
	}
	for _, group := range helpGroups {
		for _, noun := range group.nouns {
			if len(commandsOf(noun)) == 0 {
				t.Errorf("the group %q has %q, which is no noun", group.heading, noun)
			}
		}
	}
}

func TestHelpBeginsWithOneScreenOfCommonCommands(t *testing.T) {
	_, _, alone := run(t, "", "")
	if n := strings.Count(alone, "\n"); n > 23 {
		t.Errorf("dcctl prints %d lines, which leave no room for a prompt on a screen of 24", n)
	}
	_, all, _ := run(t, "", "", "help")
	if _, piped, _ := run(t, "", "", "--help"); piped != all {
		t.Errorf("--help without a terminal differs from help:\n%s", piped)
	}
	screen := strings.Join(slices.Collect(strings.Lines(all))[:23], "")
	for _, c := range commonCommands {
		if cmd, rest := find(strings.Fields(c.name)); cmd == nil || len(rest) > 0 {
			t.Errorf("%q is no command", c.name)
		}
		if entry := "\n  " + c.name + "  "; !strings.Contains(screen, entry) || !strings.Contains(alone, entry) {
			t.Errorf("%q is not on the first screen", c.name)
		}
	}
	for line := range strings.SplitSeq(alone+all, "\n") {
		if len(line) > 80 {
			t.Errorf("%q is wider than 80 columns", line)
		}
	}
}

func TestHelpSuggestsTheNearestCommand(t *testing.T) {
	for _, tt := range []struct {
		typed  string
		status int
		want   []string
	}{
		{"stauts", ExitUsage, []string{"status"}},
		{"STATUS --json", ExitUsage, []string{"status"}},
		{"jobs", ExitUsage, []string{"job"}},
		{"jobs ls", ExitUsage, []string{"job ls"}},
		{"job rnu a.sh", ExitUsage, []string{"job run"}},
		{"jbo rnu", ExitUsage, []string{"job run"}},
		{"job list", ExitUsage, []string{"job ls"}},
		{"node decom", ExitUsage, []string{"node decommission"}},
		{"compose -f a.yaml pu", ExitUsage, []string{"compose up", "compose ps"}},
		{"drain n1", ExitUsage, []string{"node drain", "disk drain"}},
		{"help stauts", ExitUsage, []string{"status"}},
		{"help job rnu", ExitDone, []string{"job run"}},
		{"job dance", ExitUsage, nil},
		{"frobnicate", ExitUsage, nil},
		{"", ExitUsage, nil},
	} {
		t.Run(tt.typed, func(t *testing.T) {
			status, _, errs := run(t, t.TempDir(), "", strings.Split(tt.typed, " ")...)
			if status != tt.status {
				t.Errorf("exit status %d, want %d", status, tt.status)
			}
			var got []string
			for line := range strings.SplitSeq(errs, "\n") {
				if name, ok := strings.CutPrefix(line, "  dcctl "); ok {
					got = append(got, name)
				}
			}
			if diff := cmp.Diff(got, tt.want); diff != "" {
				t.Errorf("%s\n%s", diff, errs)
			}
		})
	}
}
