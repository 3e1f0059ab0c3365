package script

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

var shellBlock = regexp.MustCompile("(?s)\n```sh\n(.*?)\n```\n")

// TestManualPages runs every shell block of docs/man, with /dc as the working directory, block after block, each in a bash of
// its own that ends at the first command that fails.
func TestManualPages(t *testing.T) {
	t.Parallel()
	c := up(t, time.Minute)
	pages, err := filepath.Glob("../../docs/man/dc*.md")
	if err != nil || len(pages) == 0 {
		t.Fatal("no manual pages", err)
	}
	for _, page := range pages {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		t.Run(strings.TrimSuffix(filepath.Base(page), ".md"), func(t *testing.T) {
			for _, block := range shellBlock.FindAllStringSubmatch(string(text), -1) {
				ctx, cancel := context.WithTimeout(t.Context(), sessionTimeout)
				defer cancel()
				cmd := exec.CommandContext(ctx, "bash", "-eu", "-o", "pipefail", "-c", "cd "+c.Mount(2)+"\n"+block[1])
				cmd.WaitDelay, cmd.SysProcAttr = time.Second, newSession()
				cmd.Env = append(os.Environ(), "LC_ALL=C", "HOSTNAME=man", "PATH="+c.Bin+":"+os.Getenv("PATH"),
					"DC_DIR="+c.Dir, "DC_MOUNT="+c.Mount(2))
				if out, err := cmd.CombinedOutput(); err != nil {
					why, _ := os.ReadFile(filepath.Join(c.Mount(2), ".dc", "errors"))
					t.Fatalf("%v\n%s\nprinted\n%s\nrecent errors\n%.600s", err, block[1], out, why)
				}
			}
		})
	}
}
