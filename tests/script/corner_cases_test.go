package script

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"missingos/tests/internal/binaries"
	"missingos/tests/need"
)

var transcriptBlock = regexp.MustCompile("(?ms)^```console\n(.*?)^```$")

// TestCornerCases plays each transcript of the page as a session, so every command must print what the page shows and
// end with that status. The transcripts share one cluster, and each uses names of its own.
func TestCornerCases(t *testing.T) {
	need.Program(t, "curl", "etcdctl", "getfattr", "jq", "logger", "python3", "setpriv", "xz")
	if ok, err := condition("images"); err != nil || !ok || os.Geteuid() != 0 {
		need.Missing(t, fmt.Sprintf("root, and support for images (%v)", err))
	}
	t.Parallel()
	page, err := os.ReadFile("../../docs/man/dc-corner-cases.md")
	if err != nil {
		t.Fatal(err)
	}
	// Those that pause nodes come last, so that the others do not meet the elections which follow.
	var healthy, faulty [][]int
	for _, at := range transcriptBlock.FindAllSubmatchIndex(page, -1) {
		if strings.Contains(string(page[at[2]:at[3]]), "dcctl local pause") {
			faulty = append(faulty, at)
		} else {
			healthy = append(healthy, at)
		}
	}
	if len(healthy) == 0 {
		t.Fatal("the page has no transcripts")
	}
	build(t, programs(t, binaries.Real), "dc-s3")
	c := up(t, time.Minute)
	for _, at := range append(healthy, faulty...) {
		home := t.TempDir()
		env := []string{
			"HOME=" + home, "LC_ALL=C", "PATH=" + c.Bin + ":" + os.Getenv("PATH"),
			"DC_DIR=" + c.Dir, "DC_MOUNT=" + c.Mount(1), "DC2=" + c.Mount(2),
		}
		// With the empty lines, a failure names the line of the page.
		session := strings.Repeat("\n", strings.Count(string(page[:at[0]]), "\n")) +
			"$ cd $DC_MOUNT; eventually touch lock/ready $DC2/lock/ready\n" + asSession(string(page[at[2]:at[3]]))
		if err := play(t, home, env, session, c.resume); err != nil {
			t.Errorf("dc-corner-cases.md: %v", err)
		}
	}
}

var notOutput = regexp.MustCompile(`^([$>] .*|\[\d+\]|\.\.\.)$`)

// asSession turns a transcript's lines of output into patterns. "..." in a line stands for any text, and "bash: " at
// its start for the name and line that a shell which is not interactive prints there.
func asSession(transcript string) string {
	var b strings.Builder
	for _, line := range lines(transcript) {
		if !notOutput.MatchString(line) {
			pattern := strings.ReplaceAll(regexp.QuoteMeta(line), `\.\.\.`, ".*")
			if message, ok := strings.CutPrefix(pattern, "bash: "); ok {
				pattern = `\S+: line \d+: ` + message
			}
			line = "~ " + pattern
		}
		b.WriteString(line + "\n")
	}
	return b.String()
}
