package build

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"

	"github.com/opencontainers/go-digest"

	"missingos/ctl/internal/pull"
	"missingos/scheduler/driver/tools"
	"missingos/srv/dc/buildjob"
)

// serveCaller is the task's end of a build.
func serveCaller(ctx context.Context, input io.Reader, output, stderr io.Writer) error {
	in, reports := bufio.NewReader(input), json.NewEncoder(output)
	var r Request
	if err := receive(in, &r); err != nil {
		return err
	}
	err := os.Mkdir(buildjob.Context, 0o755)
	if err == nil {
		err = tools.Copy{From: tools.Stream, To: buildjob.Context}.Unpack(in)
	}
	if err != nil {
		return reports.Encode(report{Error: "prepare the build: " + err.Error()})
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answers := make(chan answer, 1)
	go func() { // it ends with the process
		defer cancel()
		for a := (answer{}); receive(in, &a) == nil; a = (answer{}) {
			answers <- a
		}
	}()
	g := newRegistry(pull.Store(r.Store), func(reference string) digest.Digest {
		_ = reports.Encode(report{Need: reference}) // the input ends too
		select {
		case a := <-answers:
			return a.Digest
		case <-ctx.Done():
			return ""
		}
	})
	done, err := runBuilder(ctx, &r, g, stderr)
	cancel() // a base image may still be awaited
	result := report{Built: done.Built, Builder: builder, BaseAdds: done.Downloads}
	if failed := g.close(); err != nil && failed != nil {
		result = report{Error: "copy the image to your store: " + failed.Error()}
	} else if err != nil {
		result = report{Error: "the build has failed: " + err.Error()}
	}
	return reports.Encode(result)
}

// runBuilder builds an image into the registry's store.
func runBuilder(ctx context.Context, r *Request, g *registry, stderr io.Writer) (done buildjob.Result, _ error) {
	l, err := net.Listen("unix", buildjob.Registry)
	if err != nil {
		return done, err
	}
	server := &http.Server{Handler: g}
	defer server.Close()
	go func() { _ = server.Serve(l) }() // BuildKit reports a server that has ended

	var result strings.Builder
	cmd := exec.CommandContext(ctx, buildjob.Program)
	cmd.Stdout, cmd.Stderr, cmd.Env = &result, stderr, []string{"PATH=" + os.Getenv("PATH"), "HOME=/tmp"}
	if cmd.SysProcAttr, err = buildjob.Namespaces(); err != nil {
		return done, err
	}
	input, err := cmd.StdinPipe()
	if err != nil {
		return done, err
	}
	cmd.Cancel = input.Close
	if err := cmd.Start(); err != nil {
		return done, fmt.Errorf("start dc-build in a user namespace: %w", err)
	}
	_ = json.NewEncoder(input).Encode(buildjob.Job{ // Wait reports a program that has ended
		Args: r.Args, Labels: r.Labels, Hosts: r.Hosts, Target: r.Target, NoCache: r.NoCache,
		Dockerfile: r.Dockerfile, Secrets: r.Secrets, CacheBytes: r.CacheBytes, Serial: r.Serial,
	})
	switch err := cmd.Wait(); {
	case err == nil:
		err = json.Unmarshal([]byte(result.String()), &done)
		return done, err
	case result.Len() == 0 || ctx.Err() != nil:
		return done, fmt.Errorf("dc-build: %w", err)
	}
	return done, errors.New(result.String())
}
