package upgrade

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"missingos/tests/need"
)

// programs has a directory of binaries for each version.
var programs string

func TestMain(m *testing.M) {
	var err error
	if programs, err = os.MkdirTemp("", "dc-versions-"); err != nil {
		panic(err)
	}
	defer os.RemoveAll(programs)
	if err := os.Chmod(programs, 0o755); err != nil {
		panic(err)
	}
	m.Run()
}

func needRelease(t *testing.T) {
	if os.Getenv("DC_RELEASE_BIN") == "" && exec.Command("git", "cat-file", "-e", releaseCommit).Run() != nil {
		need.Missing(t, "commit "+releaseCommit+" of the git history (git fetch --unshallow, or set DC_RELEASE_BIN)")
	}
}

// buildScript builds the release $1 of commit $2 and today's code $3 below $4. Today's code is not taken from package
// binaries, because it must know its version. With -trimpath the build cache has what both have in common.
const buildScript = `
build() {
	go build -trimpath -buildvcs=false -ldflags "-s -w -X missingos/srv/node.Version=$1" -o "$2/$1/" \
		./cmd/dcd ./cmd/dcctl ./cmd/dc-shim ./cmd/dc-ssh
}
build "$3" "$4"
if [ -n "$DC_RELEASE_BIN" ]; then exec cp -r "$DC_RELEASE_BIN" "$4/$1"; fi
mkdir "$4/source"
git archive "$2" | tar -x -C "$4/source"
cd "$4/source"
build "$1" "$4"`

var buildOnce = sync.OnceValue(func() error {
	cmd := exec.Command("bash", "-eo", "pipefail", "-c", buildScript,
		"bash", oldVersion, releaseCommit, newVersion, programs)
	cmd.Dir = filepath.Join("..", "..")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build both versions: %w\n%s", err, out)
	}
	return nil
})
