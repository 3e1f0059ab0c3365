package slurm

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/chans"
)

// This file is srun's and sbatch's part in running in an image (docs/design/slurm.md#steps-in-images).

func isSquashfs(name string) bool {
	f, err := os.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil { // the node tells why
		return false
	}
	defer f.Close()
	magic := make([]byte, 4)
	_, _ = f.ReadAt(magic, 0)
	return string(magic) == "hsqs"
}

// unpackImage has the nodes of a step unpack its image. Ctrl-C ends that, and no rank begins unless all can.
func (e *Env) unpackImage(interrupted context.Context, p *stepPlan, nodes ...int) error {
	if p.container.Image == "" {
		return nil
	}
	all, ctx := errgroup.WithContext(interrupted)
	for _, node := range nodes {
		all.Go(func() error {
			_, err := chans.Await(ctx, 0, func() error {
				return e.runHelper(p.job, p.taskOf(e, node), "container-unpack", p.container.Image)
			})
			if err != nil && ctx.Err() == nil {
				return fmt.Errorf("node %s cannot run the image (%v)", p.hosts[node], err)
			}
			return err
		})
	}
	return all.Wait()
}

// taskOf returns the number of the job's task on a node. In an array that is not the node's.
func (p *stepPlan) taskOf(e *Env, node int) int {
	if own, err := strconv.Atoi(e.getenv("DC_TASK")); err == nil && node == p.local {
		return own
	}
	return node
}

// around returns the verb that runs a helper in the image, if there is one. A helper of release 0.14 refuses it, where
// it would ignore a new field of a launch.
func (c *container) around(verb string) []string {
	if c.Image == "" {
		return []string{verb}
	}
	return []string{"container-image", c.String(), verb}
}

// wrapScript puts two lines before a batch script, which run the rest in the image.
func (c *container) wrapScript(script string) string {
	if c.Image == "" {
		return script
	}
	quoted := "'" + strings.ReplaceAll(c.String(), "'", `'\''`) + "'"
	lines := fmt.Sprintf("#!/bin/sh\nexec srun %s container-script %s \"$0\" \"$@\"\n", jobspec.SrunHelper, quoted)
	return lines + script
}

// runScriptInImage is the helper that those lines run.
func (e *Env) runScriptInImage(ctx context.Context, settings, wrapped string, args []string) error {
	c := &container{}
	text, err := os.ReadFile(wrapped)
	if err = cmp.Or(err, json.Unmarshal([]byte(settings), c)); err != nil {
		return err
	}
	_, rest, _ := strings.Cut(string(text), "\n")
	_, rest, _ = strings.Cut(rest, "\n")
	dir, err := e.stepsDir()
	if err != nil {
		return err
	}
	script := filepath.Join(dir, "script")
	if err := os.WriteFile(script, []byte(rest), 0o700); err != nil {
		return err
	}
	if err := e.pinStep(ctx, c, false); err != nil {
		return err
	}
	verb := append([]string{"terminal", treePath, "/", e.getenv(jobspec.NodesVariable), script}, args...)
	return e.runInImage(c, verb, true)
}

// unpackHere is the helper of unpackImage. It gives up when its input ends.
func (e *Env) unpackHere(ctx context.Context, name string) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		_, _ = io.Copy(io.Discard, e.Stdin)
		cancel()
	}()
	_, err := chans.Await(ctx, 0, func() error {
		shim, _, err := openImage(name)
		if err == nil {
			shim.Close()
		}
		return err
	})
	return err
}
