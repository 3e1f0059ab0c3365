package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"
)

const (
	buildRounds      = 5
	buildStepTimeout = 5 * time.Minute
)

// buildCommands has a function for each side. Buildah runs as root, with its storage on the cluster's drive.
const buildCommands = `ours() { dcctl image build -t localhost/$1 $1; }
theirs() { buildah --root $PWD/storage --runroot $PWD/run --storage-driver overlay build --layers --isolation chroot \
	--format docker --pull-never -t localhost/$1 $1; }
`

// prepareBuilds lets the second node build, and makes a base image. The sources have $FILES files of 8 KiB.
const (
	prepareBuilds = `dcctl local kill 2; DCD_NESTED_CONTAINERS=true dcctl local start 2
until echo '{command: x, constraints: [dc.buildah == true]}' | dcctl job plan - | grep -q ' n2'; do sleep 0.2; done
mkdir -p base/bin; cp $(type -p busybox) base/bin; ln -s busybox base/bin/sh
printf 'FROM scratch\nCOPY bin /bin\nRUN busybox --install -s /bin\n' > base/Dockerfile; ours base; theirs base`
	prepareSources = `rm -rf app; mkdir -p app/src; echo packages > app/packages
head -c $((FILES * 8192)) /dev/urandom | split -a 4 -b 8192 - app/src/
cat > app/Dockerfile <<END
FROM localhost/base
WORKDIR /app
COPY packages .
RUN head -c 20000000 /dev/urandom > libraries
COPY src src
RUN cat src/* | sha256sum > sum
EXPOSE 8000
CMD ["httpd", "-f", "-p", "8000"]
END
ours app; theirs app`
	removeBuilds = `dcctl image rm localhost/base localhost/app; dcctl image prune --build-cache`
)

// buildCases have a command that gets the number of the turn. Without a change, dcctl starts no task; with only a new
// time it does, and Buildah finds all steps in its cache.
var buildCases = []struct{ name, script, aim string }{
	{"no change", ": %d; ", "aim: at most 2"},
	{"a new mtime", "touch -d @%d app/packages; ", ""},
	{"an edit", "echo %d > app/src/edited; ", ""},
}

// repeatedBuilds: the time of a build by dcctl and by Buildah alone, in turns.
func repeatedBuilds(ctx context.Context, b *bench) (err error) {
	_, noBuildah := exec.LookPath("buildah")
	if _, noBusybox := exec.LookPath("busybox"); noBuildah != nil || noBusybox != nil || os.Geteuid() != 0 {
		fmt.Fprintln(os.Stderr, "bench: the section build needs root, Buildah and a static BusyBox")
		return nil
	}
	dir := filepath.Join(b.tmp, "build")
	run := func(ctx context.Context, script string) (time.Duration, error) {
		ctx, cancel := context.WithTimeout(ctx, buildStepTimeout)
		defer cancel()
		cmd, began := exec.CommandContext(ctx, "bash", "-ec", buildCommands+script), time.Now()
		cmd.Dir, cmd.WaitDelay = dir, time.Second
		cmd.Env = append(os.Environ(), "DC_MOUNT="+b.cluster.Mount(1), "DC_DIR="+filepath.Dir(b.cluster.NodeDir(1)))
		if out, err := cmd.CombinedOutput(); err != nil {
			return 0, fmt.Errorf("%.80q: %w\n%s", script, err, out)
		}
		return time.Since(began), nil
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	if _, err := run(ctx, prepareBuilds); err != nil {
		return err
	}
	defer func() {
		_, left := run(context.WithoutCancel(ctx), removeBuilds)
		err = errors.Join(err, left)
	}()
	for _, files := range []int{100, 2000} {
		if _, err := run(ctx, fmt.Sprintf("FILES=%d\n%s", files, prepareSources)); err != nil {
			return err
		}
		for _, c := range buildCases {
			var times [2][]time.Duration
			for turn := range 2 * buildRounds {
				took, err := run(ctx, fmt.Sprintf(c.script, turn)+[]string{"ours app", "theirs app"}[turn%2])
				if err != nil {
					return err
				}
				times[turn%2] = append(times[turn%2], took)
			}
			var medians [2]time.Duration
			for i, side := range []string{"dcctl", "buildah"} {
				medians[i] = slices.Sorted(slices.Values(times[i]))[buildRounds/2]
				b.table.figure("build", fmt.Sprintf("%s, %d files, %s", c.name, files, side), short(medians[i]), "")
			}
			ratio := float64(medians[0]) / float64(medians[1])
			b.table.figure("build", "  ratio of medians", fmt.Sprintf("%.2f", ratio), c.aim)
		}
	}
	return nil
}
