package build

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"missingos/srv/dc/lazyregexp"
)

// Paths in the task.
const (
	contextDir = "/tmp/context"
	tempDir    = "/tmp/buildah"
	memoryDir  = "/tmp/memory" // a tmpfs, for Buildah's settings and the secrets
)

// outputTimeout is the wait for the processes that keep Buildah's output open after its end.
const outputTimeout = time.Second

// buildah takes none of the node's settings for containers, which are meant for another store and other registries.
func buildah(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "buildah", append([]string{
		"--root", storageDir, "--runroot", memoryDir + "/run", "--storage-driver", "overlay",
		"--registries-conf", memoryDir + "/registries.conf", "--registries-conf-dir", memoryDir + "/none",
		"--short-name-alias-conf", memoryDir + "/aliases.conf",
	}, args...)...)
	cmd.Env = []string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + memoryDir, "XDG_RUNTIME_DIR=" + memoryDir, "TMPDIR=" + tempDir,
		"CONTAINERS_CONF=" + os.DevNull, "CONTAINERS_STORAGE_CONF=" + memoryDir + "/storage.conf",
		"REGISTRY_AUTH_FILE=" + memoryDir + "/auth.json",
		"_CONTAINERS_USERNS_CONFIGURED=done", // so that it mounts overlays as a user namespace must
	}
	cmd.Stderr, cmd.WaitDelay = os.Stderr, outputTimeout
	return cmd
}

// runBuildah builds an image and copies it to the registry's store.
func runBuildah(ctx context.Context, r *Request, g *registry) (digest.Digest, error) {
	l, err := net.Listen("tcp", registryAddress)
	if err != nil {
		return "", err
	}
	server := &http.Server{Handler: g}
	defer server.Close()
	go func() { _ = server.Serve(l) }() // Buildah reports a server that has ended

	files := map[string][]byte{
		"registries.conf": registriesConf(r), "auth.json": g.authFile(), "ignore": nil,
		"Dockerfile":   markArguments(string(r.Dockerfile), r.Args),
		"storage.conf": []byte("[storage]\ndriver = \"overlay\"\n"),
		"policy.json":  []byte(`{"default": [{"type": "insecureAcceptAnything"}]}`),
	}
	for id, value := range r.Secrets {
		files["secret-"+id] = value
	}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(memoryDir, name), text, 0o600); err != nil {
			return "", err
		}
	}
	if !r.NoCache && hasBindMount(r.Dockerfile) {
		fmt.Fprintln(os.Stderr, "dcctl: warning: all steps run again, because of RUN --mount=type=bind; use COPY")
		r.NoCache = true
	}
	run := func() error {
		cmd := buildah(ctx, r.arguments()...)
		cmd.Stdout = os.Stderr
		return cmd.Run()
	}
	if err = run(); err == nil && !r.NoCache && g.defeatsCache.Load() {
		fmt.Fprintln(os.Stderr, "dcctl: warning: all steps run again, because of ONBUILD in a base image")
		r.NoCache = true
		err = run()
	}
	if err != nil {
		return "", fmt.Errorf("the build has failed (buildah: %w)", err)
	}
	id, err := os.ReadFile(memoryDir + "/id")
	if err != nil {
		return "", err
	}
	if m, err := g.manifest(r.Current); err == nil && m.Config.Digest == digest.Digest(id) {
		return r.Current, nil
	}
	err = buildah(ctx, "push", "--quiet", "--signature-policy", memoryDir+"/policy.json", "--retry", "0",
		"--digestfile", memoryDir+"/digest", digest.Digest(id).Encoded(), "docker://"+registryAddress+"/built").Run()
	if err != nil {
		return "", fmt.Errorf("copy the image to your store: %w", errors.Join(g.failure(), err))
	}
	built, err := os.ReadFile(memoryDir + "/digest")
	return digest.Digest(built), err
}

var (
	mountFlag = lazyregexp.New(`(?i)--mount=\S*`)
	otherKind = lazyregexp.New(`(?i)\btype=(?:cache|secret|ssh|tmpfs)\b`) // than bind, which is the default
)

// hasBindMount finds what Buildah's cache gets wrong: it reuses a step whose mounted files have changed.
func hasBindMount(dockerfile []byte) bool {
	return slices.ContainsFunc(mountFlag.FindAllString(string(dockerfile), -1), func(flag string) bool {
		return !otherKind.MatchString(flag)
	})
}

func (r *Request) arguments() []string {
	args := []string{
		"build", "--layers", "--force-rm", "--identity-label=false",
		"--isolation=chroot", // runc and crun need keyctl and cgroups, which a task lacks
		"--format=docker",    // OCI's has no HEALTHCHECK and no SHELL
		"--pull-always",      // from the store, where a tag may have moved
		"--retry=0", "--signature-policy=" + memoryDir + "/policy.json",
		"--ignorefile=" + memoryDir + "/ignore", // the caller has applied the real one
		"--file=" + memoryDir + "/Dockerfile", "--iidfile=" + memoryDir + "/id",
		"--target=" + r.Target, fmt.Sprint("--no-cache=", r.NoCache),
	}
	for _, arg := range r.Args {
		args = append(args, "--build-arg="+arg)
	}
	for _, label := range r.Labels {
		args = append(args, "--label="+label)
	}
	for _, host := range r.Hosts {
		args = append(args, "--add-host="+host)
	}
	for id := range r.Secrets {
		args = append(args, "--secret=id="+id+",src="+memoryDir+"/secret-"+id)
	}
	return append(args, contextDir)
}
