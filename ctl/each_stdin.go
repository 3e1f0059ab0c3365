package ctl

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
)

const (
	// maxEachInput is how much input is stored for the nodes.
	maxEachInput = 4 << 30
	// unaskedBytes of input are sent before any task has asked for more. It is more than a task's pipe holds, so only a
	// command that reads its input can get through them.
	unaskedBytes = 128 * dc.KiB
	chunkBytes   = 8 * dc.MiB
	stdinPoll    = 20 * time.Millisecond
)

var errStoreInput = errors.New("cannot store standard input")

// feedScript runs "$@" with the files 0, 1, ... of the directory DC_STDIN as its input, up to a file N.end.
//
// The command replaces the shell, so that the task ends when and how the command does. It therefore takes the pipe over
// from a process that only holds it. With a named pipe, opening /dev/stdin would block after the end of the input.
// If a file cannot be read, the command is killed before it can take that for the end. So it is if DC_STDIN_INODE is
// set, and is not the directory's inode number.
//
// It does not ask for the file 0, which is sent anyway. Its directory may be new then, and dcctl must find that empty.
const feedScript = `d=${DC_ROOT-}/${DC_STDIN-} inode=${DC_STDIN_INODE-}; unset DC_STDIN DC_STDIN_INODE
feed() {
	if [ "$inode" ]; then
		until cd "$d" 2>/dev/null; do sleep 0.2; done
		d=.; set -- $(ls -di .)
		[ "$1" = "$inode" ] || { echo "` + scratchReplaced + `" >&2; kill -9 $$; sleep 60; return; }
	fi
	i=0
	while :; do
		pause=0.02
		until [ -e "$d/$i" ]; do
			[ -e "$d/$i.end" ] && return
			[ $i = 0 ] || true 2>/dev/null >>"$d/$i.wanted"
			sleep $pause; pause=0.2
		done
		cat "$d/$i" || { [ $? = 141 ] || { kill -9 $$; sleep 60; }; return; }
		i=$((i + 1))
	done
}
holder=$(feed | /bin/sh -c 'echo $$; exec sleep 3600 >/dev/null' &)
exec </proc/$holder/fd/0; kill $holder
exec "$@"`

// withStdin calls run, and meanwhile sends standard input to the tasks of spec, which it changes for that.
func withStdin(
	ctx context.Context, env *Env, area scratchArea, spec *shellSpec, run func(context.Context) error,
) error {
	source := openInput(env.Stdin)
	if source == nil {
		return run(ctx)
	}
	s := &inputSender{area: area, name: area.newName("each")}
	shell := []string{"/bin/sh", "+e", "-c"} // the node expands $NAME in all words, unless the second is -c
	if c := spec.Command; len(c) > 2 && c[1] == "-c" && strings.HasSuffix(c[0], "sh") {
		shell = []string{"/bin/sh", "-c"}
	}
	spec.Command = slices.Concat(shell, []string{feedScript, "each"}, spec.Command)
	spec.Env = map[string]string{"DC_STDIN": s.name}
	if area.mayBeReplaced() {
		if spec.Env["DC_STDIN_INODE"] = "none"; s.makeDir() == nil { // otherwise send reports the error
			spec.Env["DC_STDIN_INODE"] = fmt.Sprint(s.dir.ino)
		}
	}

	ctx, cancel := context.WithCancelCause(ctx)
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		if err := s.send(ctx, source); errors.Is(err, errStoreInput) { // most commands need none, and must not be killed
			fmt.Fprintf(env.Stderr, "dcctl: %v; a command that reads it waits until --timeout\n", err)
		} else if err != nil {
			cancel(fmt.Errorf("cannot send standard input (use </dev/null if the command needs none): %w", err))
		}
	}()
	err := run(ctx)
	if err != nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	cancel(nil)
	if <-sent; s.dir != nil {
		env.removeScratch(s.dir)
	}
	return err
}

// An inputSender writes the files that feedScript reads.
type inputSender struct {
	area scratchArea
	name string
	dir  *scratch // made as late as possible, so that an idle pipe needs nothing of /dc/data
	err  error    // why it could not be made
}

func (s *inputSender) send(ctx context.Context, source inputSource) error {
	for i, sent := 0, int64(0); ; i++ {
		size := int(unaskedBytes - sent)
		if sent >= unaskedBytes {
			size = chunkBytes
			s.awaitRequest(ctx, i)
		}
		chunk, err := readChunk(ctx, source, size)
		// The Ctrl-C that ends dcctl may end the producer first, and half of the input must not look like all of it.
		if errors.Is(err, io.EOF) && retry.Sleep(ctx, stdinPoll) {
			return s.publish(fmt.Sprint(i, ".end"), nil)
		} else if err != nil {
			return err
		}
		if sent += int64(len(chunk)); sent > maxEachInput {
			return fmt.Errorf("it is longer than %d GiB (maxEachInput); put it in /dc/data", maxEachInput>>30)
		}
		if err := s.publish(strconv.Itoa(i), chunk); err != nil {
			return err
		}
	}
}

func (s *inputSender) awaitRequest(ctx context.Context, chunk int) {
	for retry.Sleep(ctx, stdinPoll) {
		if _, err := os.Stat(fmt.Sprintf("%s/%d.wanted", s.dir.path, chunk)); err == nil {
			return
		}
	}
}

func (s *inputSender) makeDir() error {
	if s.dir == nil && s.err == nil {
		_, _ = s.area.sweep("each") // this run does not depend on it
		s.dir, s.err = s.area.create(s.name)
	}
	return s.err
}

func (s *inputSender) publish(name string, data []byte) error {
	err := s.makeDir()
	if err == nil {
		err = s.dir.publish(name, data)
	}
	if err != nil {
		return fmt.Errorf("%w: %w", errStoreInput, err)
	}
	return nil
}

// readChunk waits for input, and returns up to size bytes that come within a short time, or else an error.
func readChunk(ctx context.Context, source inputSource, size int) ([]byte, error) {
	chunk, n := make([]byte, size), 0
	for began := time.Now(); ctx.Err() == nil; {
		more, err := source(ctx, chunk[n:])
		if n += more; err != nil && (n == 0 || !errors.Is(err, io.EOF)) {
			return nil, err
		}
		if err != nil || n == size || n > 0 && time.Since(began) > lookEvery {
			return chunk[:n], nil
		}
	}
	return nil, ctx.Err()
}
