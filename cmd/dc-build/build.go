package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"

	"github.com/moby/buildkit/client"
	"github.com/moby/buildkit/exporter"
	"github.com/moby/buildkit/exporter/containerimage/exptypes"
	"github.com/moby/buildkit/frontend"
	"github.com/moby/buildkit/frontend/dockerui"
	"github.com/moby/buildkit/session"
	"github.com/moby/buildkit/session/filesync"
	"github.com/moby/buildkit/session/secrets/secretsprovider"
	"github.com/moby/buildkit/solver/errdefs"
	"github.com/moby/buildkit/solver/llbsolver"
	"github.com/moby/buildkit/util/entitlements"
	"github.com/opencontainers/go-digest"
	"github.com/tonistiigi/fsutil"

	"missingos/srv/dc/buildjob"
)

const dockerfileDir = memoryDir + "/dockerfile"

// exportOptions give an image in Docker's format, since Podman ignores a HEALTHCHECK in OCI's. That format has only
// gzip, so a layer of a base image in another compression is converted.
var exportOptions = map[string]string{
	"name": buildjob.Output, "push": "true", "push-by-digest": "true",
	"oci-mediatypes": "false", "compression": "gzip", "force-compression": "true",
}

// build puts the blobs of an image into the store.
func (e *engine) build(ctx context.Context, job *buildjob.Job) (*buildjob.Result, error) {
	s, err := e.startSession(job)
	if err != nil {
		return nil, err
	}
	defer s.Close()
	images, err := e.worker.Exporter(client.ExporterImage, e.sessions)
	if err != nil {
		return nil, err
	}
	image, err := images.Resolve(ctx, 0, exportOptions)
	if err != nil {
		return nil, err
	}
	const id = "build"
	shown := make(chan bool)
	go func() { shown <- e.showProgress(id) }()
	request := frontend.SolveRequest{Frontend: frontendName, FrontendOpt: frontendOptions(job)}
	export := llbsolver.ExporterRequest{Exporters: []exporter.ExporterInstance{image}}
	allowed := []entitlements.Entitlement{entitlements.EntitlementNetworkHost}
	result, err := e.solver.Solve(ctx, id, s.ID(), request, 0, export, allowed, nil, false, nil, "", false)
	refusedID := <-shown
	if err == nil {
		built, err := digest.Parse(result.ExporterResponse[exptypes.ExporterImageDigestKey])
		return &buildjob.Result{Built: built, Downloads: e.worker.downloads.Load()}, err
	}
	for _, source := range errdefs.Sources(err) {
		_ = source.Print(os.Stderr) // the error follows
	}
	if refusedID || idRefusal.MatchString(err.Error()) {
		return nil, fmt.Errorf("%w; %s", err, idLimit())
	}
	return nil, err
}

func frontendOptions(job *buildjob.Job) map[string]string {
	options := map[string]string{
		"target":  job.Target,
		"cmdline": frontendName, // so that a line `# syntax` has no effect
	}
	if job.NoCache {
		options["no-cache"] = ""
	}
	for prefix, settings := range map[string][]string{"build-arg:": job.Args, "label:": job.Labels} {
		for _, setting := range settings {
			name, value, _ := strings.Cut(setting, "=")
			options[prefix+name] = value
		}
	}
	var hosts []string
	for _, host := range job.Hosts {
		name, address, found := strings.Cut(host, "=")
		if !found {
			name, address, _ = strings.Cut(host, ":")
		}
		for alias := range strings.SplitSeq(name, ";") {
			hosts = append(hosts, alias+"="+strings.Trim(address, "[]"))
		}
	}
	options["add-hosts"] = strings.Join(hosts, ",")
	return options
}

// startSession offers BuildKit the files and the secrets.
func (e *engine) startSession(job *buildjob.Job) (*session.Session, error) {
	file := dockerfileDir + "/" + dockerui.DefaultDockerfileName
	err := errors.Join(
		os.Mkdir(dockerfileDir, 0o700), os.WriteFile(file, job.Dockerfile, 0o600),
		os.WriteFile(file+".dockerignore", []byte("# The caller has applied the real one.\n"), 0o600),
	)
	if err != nil {
		return nil, err
	}
	dirs := filesync.StaticDirSource{}
	for name, dir := range map[string]string{
		dockerui.DefaultLocalNameContext: buildjob.Context, dockerui.DefaultLocalNameDockerfile: dockerfileDir,
	} {
		if dirs[name], err = fsutil.NewFS(dir); err != nil {
			return nil, err
		}
	}
	// Under a key that it knows, BuildKit would keep its copy of each file whose size and time are unchanged.
	s, err := session.NewSession(context.Background(), rand.Text())
	if err != nil {
		return nil, err
	}
	s.Allow(filesync.NewFSSyncProvider(dirs))
	s.Allow(secretsprovider.FromMap(job.Secrets))
	connect := func(ctx context.Context, _ string, headers map[string][]string) (net.Conn, error) {
		near, far := net.Pipe()
		go func() { _ = e.sessions.HandleConn(ctx, far, headers) }() // the build reports a session that has ended
		return near, nil
	}
	go func() { _ = s.Run(context.Background(), connect) }() // until Close
	return s, nil
}
