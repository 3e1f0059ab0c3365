package ctl

import (
	"encoding/json"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// completeInBash returns what bash offers at the end of each line.
func completeInBash(t *testing.T, lines ...string) (offers [][]string) {
	t.Helper()
	_, script, _ := run(t, "", "", "completion", "bash")
	cmd := exec.Command("bash", append([]string{"-s", "--"}, lines...)...)
	cmd.Stdin = strings.NewReader(script + `
dcctl() { printf '%s\n' "${@: -1}-of-$#" 'x$(id)'; }
for line; do
	read -ra COMP_WORDS <<<"dcctl $line"
	[[ $line && $line != *' ' ]] || COMP_WORDS+=('')
	COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
	_dcctl
	echo "${COMPREPLY[*]}"
done`)
	out, err := cmd.CombinedOutput()
	for line := range strings.Lines(string(out)) {
		offers = append(offers, strings.Fields(line))
	}
	if err != nil || len(offers) != len(lines) {
		t.Fatalf("%v: %s", err, out)
	}
	return offers
}

func TestBashCompletes(t *testing.T) {
	for line, want := range map[string]string{
		"versi":                    "version",
		"job sc":                   "scale",
		"help job sc":              "scale",
		"--dir job --json job sc":  "scale",
		"--mount = kv job sc":      "scale",
		"kv scan users --lim":      "--limit",
		"kv scan status --lim":     "--limit",
		"completion ":              "bash zsh",
		"--dir sta":                "", // bash then offers files
		"job run ":                 "",
		"job logs J":               "JOB-of-3",
		"--dir d topic lag T":      "TOPIC-of-5",
		"--dir = d topic lag T":    "TOPIC-of-5",
		"kv top --json x":          `x\$\(id\)`,
		"job logs web ":            "",
		"lock run name -- ls --js": "",
	} {
		if got := strings.Join(completeInBash(t, line)[0], " "); got != want {
			t.Errorf("%q: got %q, want %q", line, got, want)
		}
	}
}

func TestBashCompletesEveryCommand(t *testing.T) {
	var lines []string
	for _, c := range Commands() {
		lines = append(lines, c.Name(), c.Name()+" --js")
	}
	offers := completeInBash(t, lines...)
	for i, c := range Commands() {
		words := strings.Fields(c.Name())
		if !slices.Contains(offers[2*i], words[len(words)-1]) || !slices.Contains(offers[2*i+1], "--json") {
			t.Errorf("%s: got %q and %q", c.Name(), offers[2*i], offers[2*i+1])
		}
	}
}

func TestCompletionListsNames(t *testing.T) {
	mount := t.TempDir()
	for _, dir := range []string{"web", ".dc"} {
		if err := os.MkdirAll(mount+"/jobs/"+dir, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(mount+"/jobs/new", nil, 0o644); err != nil {
		t.Fatal(err)
	}
	if status, out, errs := run(t, mount, "", "completion", "--names", "JOB"); status != ExitDone || out != "web\n" {
		t.Errorf("status %d, printed %q, said %q", status, out, errs)
	}
}

func TestCompletionKnowsTwoShells(t *testing.T) {
	if status, out, _ := run(t, "", "", "completion", "zsh"); status != ExitDone || !strings.Contains(out, "'scale:") {
		t.Errorf("zsh: status %d, script:\n%s", status, out)
	}
	for _, args := range [][]string{{"completion"}, {"completion", "fish"}, {"completion", "bash", "zsh"}} {
		if status, _, errs := run(t, "", "", args...); status != ExitUsage || !strings.Contains(errs, "bash or zsh") {
			t.Errorf("%v: status %d, said %q", args, status, errs)
		}
	}
}

func TestVersion(t *testing.T) {
	if _, out, _ := run(t, "", "", "version"); out != "dcctl dev (unknown)\n" {
		t.Errorf("got %q", out)
	}
	var got struct{ Version string }
	_, out, _ := run(t, "", "", "version", "--json")
	if err := json.Unmarshal([]byte(out), &got); err != nil || got.Version != "dev" {
		t.Errorf("got %q, %v", out, err)
	}
}
