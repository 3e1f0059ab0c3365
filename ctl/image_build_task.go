package ctl

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sys/unix"

	"missingos/ctl/internal/attach"
	"missingos/ctl/internal/build"
	"missingos/ctl/internal/pull"
	"missingos/scheduler/driver/image"
	"missingos/scheduler/driver/session"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/buildjob"
	"missingos/srv/dc/file"
	"missingos/srv/dc/imagestore"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/units"
)

// Limits of builds (docs/limits.md).
const (
	defaultBuildCache  = "16G"
	buildDiskFactor    = 4 // the disk also holds the build that is running
	maxBuildTime       = 6 * time.Hour
	buildStartTimeout  = 5 * time.Minute
	buildStopTimeout   = 10 * time.Second // after Ctrl-C; a task that is then killed loses its cache
	buildMemoryInQuota = "2G"
	quietBuildBytes    = 64 * dc.KiB // of the end of the output, which --quiet shows after a failure
)

// Names in a user's store.
const (
	buildCacheDir    = "build-cache"
	buildLockFile    = "build.lock"
	buildResultsFile = "build-results.json"
)

// An imageBuild is one run of BuildKit.
type imageBuild struct {
	*Env
	flags   *buildFlags
	source  build.Source
	request *build.Request
	store   imageStore
	tags    []imagestore.Ref
	claim   build.Claim
}

// buildImage returns the image under its first tag. The tags move only after a build has succeeded.
func (e *Env) buildImage(ctx context.Context, src build.Source, flags *buildFlags) (none pulledImage, err error) {
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGPIPE)
	defer stop()
	var tags []imagestore.Ref
	for _, tag := range src.Tags {
		ref, err := imagestore.Parse(tag)
		if err != nil || ref.Digest != "" {
			return none, cmp.Or(err, fmt.Errorf("%s: the name of a new image cannot have a digest", tag))
		}
		tags = append(tags, ref)
	}
	flags.applyTo(&src)
	b := &imageBuild{Env: e, flags: flags, source: src, tags: tags}
	if b.request, err = src.Read(); err != nil {
		return none, err
	}
	if b.store, err = e.openImageStore(); err != nil {
		return none, err
	}
	img := b.reuse(ctx)
	if img == nil {
		if img, err = b.run(ctx); err != nil {
			return none, err
		}
	}
	e.finishImage(ctx, b.store, src.Tags[0], img)
	return pulledImage{Ref: img.Ref.String(), Config: img.Config, Health: image.HealthOf(img.ConfigText)}, nil
}

// lockBuilds waits for the user's other builds, which have the cache.
func (e *Env) lockBuilds(ctx context.Context, store imageStore) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(string(store.Store), buildLockFile), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	if err = flock(ctx, f, unix.LOCK_EX|unix.LOCK_NB); errors.Is(err, unix.EWOULDBLOCK) {
		fmt.Fprintln(e.Stderr, "dcctl: waiting for another of your builds")
		err = flock(ctx, f, unix.LOCK_EX)
	}
	if err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// specPath is the store's path in a task.
func (s imageStore) specPath() string {
	return jobspec.DataPath + imagestore.Root + "/" + filepath.Base(string(s.Store))
}

// A buildSpec is read as a job's spec.
type buildSpec struct {
	Name        string                 `json:"name"`
	Command     []string               `json:"command"`
	OwnUsers    bool                   `json:"own-users"`
	Network     string                 `json:"network"`
	Egress      bool                   `json:"egress"`
	Mounts      map[string]string      `json:"mounts"`
	Volumes     map[string]buildVolume `json:"volumes"`
	Constraints []string               `json:"constraints"`
	Prefer      []string               `json:"prefer"`
	Memory      string                 `json:"memory"`
	MemoryLimit string                 `json:"memory-limit,omitzero"`
	Time        string                 `json:"time"`
}

type buildVolume struct {
	diskVolume
	Exclusive bool `json:"exclusive"` // the task of a killed dcctl outlasts its lock
}

// spec completes the request, and fails if no node could run the task.
func (b *imageBuild) spec(ctx context.Context) ([]byte, error) {
	cacheBytes, err := units.ParseSize(cmp.Or(b.Getenv("DC_BUILD_CACHE"), defaultBuildCache))
	if err != nil || cacheBytes < 16*dc.MiB || cacheBytes > 1<<40 {
		return nil, errors.New("DC_BUILD_CACHE must be a size from 16M to 1T")
	}
	b.request.Store, b.request.CacheBytes = b.store.specPath(), int64(cacheBytes)
	b.claim = build.NewClaim(b.request.Store + "/" + buildLockFile)
	cache := diskVolume{
		Source: b.request.Store + "/" + buildCacheDir, Disk: fmt.Sprint(buildDiskFactor*cacheBytes/dc.MiB, "M"),
	}
	s := buildSpec{
		Name: randomName("build"), Command: b.claim.Command(), OwnUsers: true, Network: "private", Egress: true,
		Mounts:      map[string]string{b.request.Store: "rw"},
		Volumes:     map[string]buildVolume{buildjob.Cache: {cache, true}},
		Constraints: []string{jobspec.NestedLabel + " == true", jobspec.BuildahLabel + " == true"},
		Prefer:      []string{"arch == " + runtime.GOARCH}, Memory: b.flags.memory, Time: maxBuildTime.String(),
	}
	if b.source.Arch != "" {
		s.Constraints = append(s.Constraints, "arch == "+b.source.Arch)
	}
	if s.Memory == "" {
		s.Memory, s.MemoryLimit = "128M", "none" // as for a service of Compose
	}
	plan := func() (text []byte, answer string, err error) {
		text, _ = json.Marshal(s) // it has only text
		answer, err = b.withStreams(bytes.NewReader(text), nil).sendSpec(ctx, "jobs/plan", "-")
		return text, answer, err
	}
	text, answer, err := plan()
	if errors.Is(err, fs.ErrPermission) && s.MemoryLimit != "" {
		s.Memory, s.MemoryLimit = buildMemoryInQuota, ""
		text, answer, err = plan()
	}
	b.request.Serial = s.MemoryLimit == "" // stages that run at once would need more memory than each alone
	// The plan counts the nodes by what they lack. One that is only short of something will do later.
	why, unplaced := strings.CutPrefix(answer, "task 0: of ")
	if unplaced && !strings.Contains(why, " short of ") && !strings.Contains(why, " reserved for ") {
		if why = strings.TrimSpace(why); strings.Contains(why, "dc-build") || strings.Contains(why, "nested") {
			why += "\nA node needs dc-build, runc, and dcd run --nested-containers; see dc-images(7)"
		}
		return nil, fmt.Errorf("no node can build images: of %s", why)
	}
	return text, err
}

func (s imageStore) buildResults() build.Results {
	return build.Results(filepath.Join(string(s.Store), buildResultsFile))
}

// reuse tags the image of an earlier build, or returns nil if anything has changed or is gone.
func (b *imageBuild) reuse(ctx context.Context) *pull.Image {
	if b.source.Pull {
		return nil
	}
	result := b.store.buildResults().Find(ctx, b.request)
	if result == nil {
		return nil
	}
	held, err := b.store.Hold(ctx)
	if err != nil {
		return nil
	}
	defer held.Close()
	for reference, was := range result.Bases {
		ref, _ := imagestore.Parse(reference) // one that is malformed matches nothing
		if now, err := b.store.Tagged(ref); err != nil || now != was {
			return nil
		}
	}
	img, err := b.tag(ctx, result.Built)
	if err != nil {
		return nil
	}
	if !b.flags.quiet {
		fmt.Fprintln(b.Stderr, "dcctl: nothing has changed since an earlier build")
	}
	return img
}

func (b *imageBuild) run(ctx context.Context) (*pull.Image, error) {
	spec, err := b.spec(ctx)
	if err != nil {
		return nil, err
	}
	turn, err := b.lockBuilds(ctx, b.store)
	if err != nil {
		return nil, err
	}
	defer turn.Close()
	if err := b.claim.Take(turn); err != nil {
		return nil, err
	}
	held, err := b.store.Hold(ctx)
	if err != nil {
		return nil, err
	}
	defer held.Close()
	b.flags.running.Lock()
	defer b.flags.running.Unlock()
	dir, err := b.withStreams(bytes.NewReader(spec), nil).submit(ctx, "-")
	if err != nil {
		return nil, err
	}
	defer b.removeJob(dir)
	attempt, err := b.awaitStart(ctx, dir)
	if err != nil {
		return nil, err
	}
	if b.request.NoCache { // earlier images may have the steps that it replaces
		if err := os.RemoveAll(string(b.store.buildResults())); err != nil {
			return nil, err
		}
	}
	result, err := b.talk(ctx, dir, attempt)
	if err != nil {
		return nil, err
	}
	if result.ByBuildah && !b.flags.quiet {
		fmt.Fprintf(b.Stderr, "dcctl: %sa node with release 0.15 has built this, with Buildah\n", warningPrefix)
	}
	b.store.buildResults().Add(result)
	return b.tag(ctx, result.Built)
}

func (b *imageBuild) tag(ctx context.Context, built digest.Digest) (first *pull.Image, _ error) {
	architectures := b.store.architectures
	if len(architectures) == 0 {
		architectures = []string{cmp.Or(b.source.Arch, runtime.GOARCH)}
	}
	for _, tag := range b.tags {
		img, err := b.store.Tag(ctx, tag, built, architectures)
		if err != nil {
			return nil, fmt.Errorf("store %s: %w", tag, err)
		}
		first = cmp.Or(first, img)
	}
	return first, nil
}

func (b *imageBuild) awaitStart(ctx context.Context, dir string) (attempt int, _ error) {
	defer b.showLine("")
	for began := time.Now(); retry.Sleep(ctx, min(max(time.Since(began)/20, 10*time.Millisecond), lookEvery)); {
		switch task, err := firstTask(b.Env, dir); {
		case err != nil || task.State == "running":
			return task.Attempt, err
		case isEnd(task.State):
			return 0, fmt.Errorf("the build's task has %s: %s", task.State, task.Reason)
		case time.Since(began) > buildStartTimeout:
			return 0, fmt.Errorf("the build's task has not started in %v: %s", buildStartTimeout,
				cmp.Or(strings.TrimSpace(whyOf(dir)), task.Reason, task.State))
		case time.Since(began) > whyAfter:
			why, _, _ := strings.Cut(whyOf(dir), "\n")
			b.showLine(cmp.Or(why, "starting the build"))
		}
	}
	return 0, ctx.Err()
}

// link leads to one attempt of the task of a job.
func (b *imageBuild) link(dir string, attempt int) build.Link {
	open := func() (io.ReadWriteCloser, error) { return attach.Open(dir, filepath.Base(dir), "0") }
	return build.Link{
		Session: func(ctx context.Context, command []string, stdin io.Reader, stdout, stderr io.Writer) (int, error) {
			streams := &attach.Streams{Stdin: stdin, Stdout: stdout, Stderr: stderr}
			return streams.Run(ctx, open, &session.Start{Command: command}, false)
		},
		Gone: func() bool {
			task, err := firstTask(b.Env, dir)
			if errors.Is(err, fs.ErrNotExist) {
				_, err = os.Stat(filepath.Dir(dir)) // or else the mount is missing
			}
			return err == nil && (task.State != "running" || task.Attempt != attempt)
		},
	}
}

// talk runs the build in its task, and returns when that has cleaned up its cache.
func (b *imageBuild) talk(ctx context.Context, dir string, attempt int) (*build.Result, error) {
	input, to := io.Pipe()
	from, output, err := os.Pipe() // its buffer takes the report of a task that has stopped reading
	if err != nil {
		return nil, err
	}
	defer from.Close()
	stderr, quiet := b.Stderr, &quietOutput{}
	if b.flags.quiet {
		stderr = quiet
	}
	sessionCtx, hangUp := context.WithCancel(context.WithoutCancel(ctx))
	defer hangUp()
	ended := make(chan error, 1)
	go func() {
		ended <- b.link(dir, attempt).Run(sessionCtx, input, output, stderr)
		input.Close()
		output.Close()
	}()
	defer context.AfterFunc(ctx, func() {
		to.Close()
		time.AfterFunc(buildStopTimeout, hangUp)
	})()

	result, err := b.request.Run(ctx, to, from, func(reference string) (digest.Digest, error) {
		o := pullOptions{PlainHTTP: b.flags.plainHTTP, Policy: pull.IfMissing}
		if b.source.Pull {
			o.Policy = pull.Always
		}
		img, err := pullImage(ctx, b.Env, reference, o)
		_, pinned, _ := strings.Cut(img.Ref, "@")
		return digest.Digest(pinned), err
	})
	to.Close()
	end := <-ended
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if err != nil {
		_, _ = b.Stderr.Write(*quiet)
	}
	// The reason of a task that runs is only a remark, such as on limits that its node cannot enforce.
	task, _ := firstTask(b.Env, dir)
	if err != nil && task.Reason != "" && (task.State != "running" || errors.Is(err, build.ErrCutOff)) {
		return nil, fmt.Errorf("%w: %s", err, task.Reason)
	} else if errors.Is(err, build.ErrCutOff) {
		return nil, fmt.Errorf("%w: %v", err, end)
	}
	return result, err
}

// A quietOutput keeps the end of what is written to it.
type quietOutput []byte

func (q *quietOutput) Write(p []byte) (int, error) {
	*q = append(*q, p...)
	*q = (*q)[max(0, len(*q)-quietBuildBytes):]
	return len(p), nil
}

// removeBuildCache returns the space that the cache took. The lock keeps builds out, but for that of a killed dcctl.
func (e *Env) removeBuildCache(ctx context.Context) (freedBytes int64, _ error) {
	store, err := e.openImageStore()
	if err != nil {
		return 0, err
	}
	turn, err := e.lockBuilds(ctx, store)
	if err != nil {
		return 0, err
	}
	defer turn.Close()
	dir := filepath.Join(string(store.Store), buildCacheDir)
	var st unix.Stat_t
	_ = unix.Stat(filepath.Join(dir, file.DiskImage), &st) // there may be none
	if err := errors.Join(os.RemoveAll(string(store.buildResults())), os.RemoveAll(dir)); err != nil {
		return 0, err
	}
	e.forgetVolume(store.specPath() + "/" + buildCacheDir)
	return st.Blocks * 512, nil
}
