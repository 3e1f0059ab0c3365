package ctl

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"

	"missingos/srv/dc"
)

// warningPrefix begins the lines of jobs/plan that are not about placement.
const warningPrefix = "warning: "

// sendSpec writes a spec, for - standard input, to a clone file and gives the answer. It reads all of the spec first:
// closing the clone file after an interrupt or a failed read would submit the part that was written.
func (e Env) sendSpec(ctx context.Context, clone, file string) (string, error) {
	var spec []byte
	err := until(ctx, func() (err error) {
		from := e.Stdin
		if file != "-" {
			f, err := os.Open(file)
			if err != nil {
				return err
			}
			defer f.Close()
			from = f
		}
		spec, err = io.ReadAll(io.LimitReader(interruptible(ctx, from), dc.MaxSpecBytes+1))
		return err
	})
	switch {
	case err != nil:
		return "", err
	case ctx.Err() != nil: // the same interrupt may have ended the program that wrote the input
		return "", ctx.Err()
	case len(spec) == 0:
		return "", fmt.Errorf("the spec in %s is empty", file)
	}
	var answer strings.Builder
	e.Stdin, e.Stdout = bytes.NewReader(spec), &answer
	err = e.callFile(clone, "-")
	return answer.String(), err
}

// submit gives the directory of the job in a file, or for - in standard input, and prints its warnings.
func (e Env) submit(ctx context.Context, file string) (string, error) {
	name, err := e.sendSpec(ctx, "jobs/new", file)
	if err != nil {
		return "", err
	}
	dir, err := e.jobDir(strings.TrimSpace(name))
	if err != nil {
		return "", err
	}
	warnings, _ := os.ReadFile(dir + "/warnings") // the job runs in any case
	for line := range strings.Lines(string(warnings)) {
		fmt.Fprint(e.Stderr, "dcctl: ", warningPrefix, line)
	}
	return dir, nil
}

func runJobPlan(ctx context.Context, env *Env, _ any, args []string) error {
	if len(args) != 1 {
		return usagef("job plan needs one file")
	}
	answer, err := env.sendSpec(ctx, "jobs/plan", args[0])
	for line := range strings.Lines(answer) {
		if strings.HasPrefix(line, warningPrefix) {
			fmt.Fprint(env.Stderr, "dcctl: ", line)
		} else {
			line = strings.TrimSuffix(line, "\n")
			err = cmp.Or(err, printLine(env, line, planObject(line)))
		}
	}
	return err
}

// plan says why the cluster would refuse a spec.
func (e Env) plan(ctx context.Context, spec []byte) error {
	e.Stdin = bytes.NewReader(spec)
	_, err := e.sendSpec(ctx, "jobs/plan", "-")
	return err
}

// isBefore014 tells whether the cluster refuses the keys of release 0.14. Unlike the status of the upgrade, this needs
// only the mount. The leader looks at the keys before it looks at the caller's rights.
func (e Env) isBefore014(ctx context.Context) bool { return e.lacksKey(ctx, "ulimits: {core: 0}") }

// isBefore015 is the same for the keys of release 0.15.
func (e Env) isBefore015(ctx context.Context) bool { return e.lacksKey(ctx, "requeue: false") }

func (e Env) lacksKey(ctx context.Context, line string) bool {
	err := e.plan(ctx, []byte("command: [none]\n"+line+"\n"))
	return errors.Is(err, errors.ErrUnsupported) || errors.Is(err, syscall.EINVAL) // the latter from an older leader
}

func needsFormat014(what string) error {
	return fmt.Errorf("%s needs the formats of %s, and the upgrade is not finalized; see `dcctl upgrade status`",
		what, dc.Format014.Version())
}
