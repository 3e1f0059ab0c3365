package ctl

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"missingos/ctl/internal/pull"
	"missingos/scheduler/driver/image"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/imagestore"
)

// Of pullOptions, callers set Policy and PlainHTTP. pullImage has defaults for the rest.
type pullOptions = pull.Options

// A pulledImage is in the caller's store.
type pulledImage struct {
	Ref    string // in full, with its digest; a spec that names it needs no registry
	Config ocispec.ImageConfig
	Health *jobspec.Check // may be nil

	downloadedBytes int64
}

// pullImage pulls an image as the caller, and shows its progress on a terminal.
func pullImage(ctx context.Context, env *Env, ref string, o pullOptions) (none pulledImage, _ error) {
	parsed, err := imagestore.Parse(ref)
	if err != nil {
		return none, err
	}
	store, err := env.openImageStore()
	if err == nil && o.Mirror == "" {
		o.Mirror, err = env.imageMirror()
	}
	if err != nil {
		return none, err
	}
	if len(o.Architectures) == 0 {
		o.Architectures = store.architectures
	}
	o.Credentials = cmp.Or(o.Credentials, dockerConfig(env))
	line := env.showTransfer(&o, ref)
	img, err := store.Pull(ctx, parsed, o)
	line.clear()
	if err != nil {
		return none, transferError("pull", parsed, err)
	}
	env.finishImage(ctx, store, ref, img)
	return pulledImage{img.Ref.String(), img.Config, image.HealthOf(img.ConfigText), img.DownloadedBytes}, nil
}

// addRegistryFlags adds those that pull and push have in common.
func addRegistryFlags(fs *flag.FlagSet, o *pullOptions) {
	fs.BoolVar(&o.PlainHTTP, "plain-http", false, "use HTTP without TLS; not needed on loopback")
	fs.StringVar(&o.Credentials, "credentials", "", "read this `file` in place of Docker's config.json")
}

// transferError says which pull or push has failed, and after a refusal what to do.
func transferError(verb string, ref imagestore.Ref, err error) error {
	if errors.Is(err, pull.ErrDenied) {
		err = fmt.Errorf("%w; run docker login %s, or see --credentials", err, ref.Host())
	}
	return fmt.Errorf("%s %s: %w", verb, ref, err)
}

// showTransfer has a pull or a push print its warnings and its progress. The caller clears the line at the end.
func (e *Env) showTransfer(o *pullOptions, ref string) *progressLine {
	line := newProgressLine(e)
	var printing sync.Mutex
	o.Warn = func(text string) {
		printing.Lock()
		defer printing.Unlock()
		line.clear()
		fmt.Fprintf(e.Stderr, "dcctl: %s%s: %s\n", warningPrefix, ref, text)
	}
	o.Progress = func(done, total int64) {
		printing.Lock()
		defer printing.Unlock()
		line.showMiB(done, total, ref)
	}
	return line
}

func (l *progressLine) showMiB(doneBytes, totalBytes int64, ref string) {
	l.show(int((doneBytes+dc.MiB-1)/dc.MiB), int((totalBytes+dc.MiB-1)/dc.MiB), "MiB of "+ref)
}

// finishImage follows a pull or a build.
func (e *Env) finishImage(ctx context.Context, store imageStore, ref string, img *pull.Image) {
	for _, arch := range img.Lacks {
		fmt.Fprintf(e.Stderr, "dcctl: %s%s has no image for %s; give its jobs constraints: [arch != %[3]s]\n",
			warningPrefix, ref, arch)
	}
	if task := e.Getenv(jobspec.TaskDirVariable); task != "" { // its later steps run this image, and not their job's
		dir := jobspec.MadeImagesDir(task)
		_ = os.Mkdir(dir, 0o700) // if it is missing, the next call fails
		if err := os.WriteFile(filepath.Join(dir, img.Ref.Digest.String()), nil, 0o600); err != nil {
			fmt.Fprintf(e.Stderr, "dcctl: %sthe steps of this job may run an earlier %s: %v\n", warningPrefix, ref, err)
		}
	}
	if err := store.Collect(ctx, time.Now(), e.imageUses); err != nil {
		fmt.Fprintf(e.Stderr, "dcctl: %sreplaced images were not removed: %v\n", warningPrefix, err)
	}
}

// dockerConfig returns the path of Docker's credentials file, or "".
func dockerConfig(env *Env) string {
	if dir := env.Getenv("DOCKER_CONFIG"); dir != "" {
		return filepath.Join(dir, "config.json")
	}
	if home := env.Getenv("HOME"); home != "" {
		return filepath.Join(home, ".docker", "config.json")
	}
	return ""
}

type pullFlags struct {
	pullOptions
	arch, task string
}

func runImagePull(ctx context.Context, env *Env, opts any, args []string) error {
	o := opts.(*pullFlags)
	if len(args) != 1 {
		return usagef("image pull needs one reference")
	}
	ref, err := imagestore.Parse(args[0])
	if err != nil {
		return usagef("%v", err)
	}
	o.Architectures = strings.Fields(strings.ReplaceAll(o.arch, ",", " "))
	if o.task != "" {
		return pullForJob(ctx, env, pull.Store(o.task), ref, o.pullOptions)
	}
	img, err := pullImage(ctx, env, args[0], o.pullOptions)
	if err != nil {
		return err
	}
	if env.JSON {
		return json.NewEncoder(env.Stdout).Encode(struct {
			Image           string `json:"image"`
			DownloadedBytes int64  `json:"downloaded_bytes"`
		}{img.Ref, img.downloadedBytes})
	}
	fmt.Fprintln(env.Stderr, "downloaded", roundBytes(img.downloadedBytes))
	_, err = fmt.Fprintln(env.Stdout, img.Ref)
	return err
}

// pullForJob prints only the digest, or the error. Either is short enough to be reported with the end of the task.
func pullForJob(ctx context.Context, env *Env, store pull.Store, ref imagestore.Ref, o pullOptions) error {
	o.Policy, o.Unattended = pull.IfMissing, true
	img, err := store.Pull(ctx, ref, o)
	if errors.Is(err, pull.ErrDenied) {
		err = fmt.Errorf("%w; run dcctl image pull, or name a secret in pull-secret", err)
	}
	if err != nil {
		text := err.Error()
		fmt.Fprintln(env.Stderr, text[:min(len(text), dc.MaxReportedOutput-1)])
		return exitError(ExitFailed)
	}
	_, err = fmt.Fprintln(env.Stdout, img.Ref.Digest)
	return err
}
