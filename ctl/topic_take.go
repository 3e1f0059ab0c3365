package ctl

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/message"
	"missingos/srv/dc/retry"
)

const (
	// firstRetry is how long a message rests after its command has failed once. It doubles with each delivery.
	firstRetry = 100 * time.Millisecond
	// workerGrace is how long a command may take to end after dcctl was interrupted, before it is killed.
	workerGrace = 5 * time.Second
	// stopWait is how long dcctl waits for the cluster when it ends.
	stopWait = 3 * time.Second
	// exitReaderGone is the status that a shell shows for a program whose pipe was closed.
	exitReaderGone = exitError(128 + unix.SIGPIPE)
)

func topicTake() *Command {
	return &Command{
		Noun: "topic", Verb: "take", Args: "TOPIC GROUP [-- CMD [ARG ...]]",
		Short: "consume messages until interrupted: print each, or run a command for each",
		Long: "Without CMD, each message is printed. It is acknowledged when the next program in the " +
			"pipeline has read it, or when it has been written to a file or terminal.\n" +
			"With CMD, the message is the command's standard input, and the variables DC_PARTITION, DC_OFFSET " +
			"and DC_DELIVERIES describe it. Its lease is extended while the command runs. Exit status 0 " +
			"acknowledges the message; after any other status it is delivered again.\n" +
			"With plain tools: while read -r m; do ...; done < /dc/topics/TOPIC/groups/GROUP/next\n" +
			"Do not give `next` to a reader that reads ahead, such as Node's readline or a pipe from cat: a crash " +
			"loses what it has buffered. Such a reader uses the files `take` and `ack`.",
		Example: "dcctl topic take orders billing\ndcctl topic take orders billing -- ./send-invoice",
		Exits:   ", 141 the next program in the pipeline closed the pipe",
		Flags:   func(fs *flag.FlagSet) any { return fs },
		Run: func(ctx context.Context, env *Env, flags any, args []string) error {
			afterDashes := flags.(*flag.FlagSet).NArg()
			if len(args) < 2 || len(args)-2 > afterDashes {
				return usagef("topic take needs a topic and a group, and takes a command after --")
			}
			return runTopicTake(ctx, env, args[0], args[1], args[2:])
		},
	}
}

func runTopicTake(ctx context.Context, env *Env, topic, group string, command []string) error {
	if len(command) > 0 {
		if _, err := exec.LookPath(command[0]); err != nil {
			return err
		}
	}
	f, err := env.openStream(filepath.Join("topics", topic, "groups", group, ".dc/consume"))
	if err != nil {
		return err
	}
	defer f.Close()
	c := &consumer{f: f, in: bufio.NewReader(f)}
	defer c.stop(env)
	if len(command) == 0 {
		return c.print(ctx, env)
	}
	for err == nil {
		var d delivery
		if d, err = c.next(ctx); err == nil {
			err = c.work(ctx, env, d, command)
		}
	}
	return err
}

// A consumer is an open .dc/consume of a consumer group.
type consumer struct {
	f  *os.File
	in *bufio.Reader
}

// A delivery is one message of that file.
type delivery struct {
	Partition    uint32 `json:"partition"`
	Offset       uint64 `json:"offset"`
	Deliveries   uint32 `json:"deliveries"`
	VisibilityMs int64  `json:"visibility_ms"`
	Framing      string `json:"framing"`
	Bytes        uint32 `json:"bytes"`
	frame        []byte
}

func (d delivery) visibility() time.Duration { return time.Duration(d.VisibilityMs) * time.Millisecond }

// next waits for a message.
func (c *consumer) next(ctx context.Context) (delivery, error) {
	if err := ctx.Err(); err != nil {
		return delivery{}, err
	}
	var d delivery
	err := until(ctx, func() error {
		header, err := c.in.ReadBytes('\n')
		if err != nil {
			return err
		}
		if err := json.Unmarshal(header, &d); err != nil {
			return fmt.Errorf("%s: %w", c.f.Name(), err)
		}
		d.frame = make([]byte, d.Bytes)
		_, err = io.ReadFull(c.in, d.frame)
		return err
	})
	if err != nil {
		return delivery{}, err
	}
	return d, nil
}

// settle writes a command for the message that was read last.
func (c *consumer) settle(format string, args ...any) error {
	_, err := fmt.Fprintf(c.f, format+"\n", args...)
	return err
}

// stop has the last ack sent and an unread message given back before dcctl exits.
func (c *consumer) stop(env *Env) {
	ctx, cancel := context.WithTimeout(context.Background(), stopWait)
	defer cancel()
	if err := until(ctx, func() error { return c.settle("stop") }); err != nil {
		fmt.Fprintln(env.Stderr, "dcctl: the last message may be delivered again:", explain(env, err))
	}
}

// print writes messages to the standard output, each when the one before was read. One that waits in a pipe cannot be
// taken out again, so it stays leased: otherwise a second consumer would get it too.
func (c *consumer) print(ctx context.Context, env *Env) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	sink := newSink(env.Stdout)
	stop, err := sink.watch(func() { cancel(exitReaderGone) })
	if err != nil {
		return err
	}
	defer stop()
	for err == nil {
		var d delivery
		if d, err = c.next(ctx); err != nil {
			break
		}
		keep := func() error { return until(ctx, func() error { return c.settle("keep") }) }
		if err = renewDuring(env, d, keep, func() error { return sink.deliver(ctx, d.frame) }); err == nil {
			err = c.settle("ack")
		}
	}
	if errors.Is(context.Cause(ctx), exitReaderGone) {
		return exitReaderGone
	}
	return err
}

// work runs the command for one message, and settles that.
func (c *consumer) work(ctx context.Context, env *Env, d delivery, command []string) error {
	extend := func() error { return c.settle("extend %s", d.visibility()) }
	if err := extend(); err != nil { // from here on the delivery counts
		return warnIfLost(env, d, err)
	}
	cmd := workerCommand(ctx, env, d, command)
	if err := cmd.Start(); err != nil {
		_ = c.settle("unread") // or its lease runs out
		return err
	}
	_ = renewDuring(env, d, extend, cmd.Wait) // ProcessState tells how it has ended
	switch {
	case cmd.ProcessState != nil && cmd.ProcessState.Success():
		return c.settle("ack")
	case ctx.Err() != nil:
		return warnIfLost(env, d, c.settle("nack"))
	}
	fmt.Fprintf(env.Stderr, "dcctl: %s: %s; message %d of partition %d is given back (delivery %d)\n",
		command[0], cmd.ProcessState, d.Offset, d.Partition, d.Deliveries)
	backoff, rest := retry.Backoff{First: firstRetry, Max: d.visibility()}, time.Duration(0)
	for range min(d.Deliveries, 21) {
		rest = backoff.Next()
	}
	return warnIfLost(env, d, c.settle("nack %s", rest))
}

func workerCommand(ctx context.Context, env *Env, d delivery, command []string) *exec.Cmd {
	input := d.frame
	if d.Framing == message.Length.String() {
		input, _, _ = message.Length.CutUpTo(d.frame, len(d.frame)) // the daemon has framed it
	}
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(input), env.Stdout, env.Stderr
	cmd.Env = append(os.Environ(), fmt.Sprint("DC_PARTITION=", d.Partition), fmt.Sprint("DC_OFFSET=", d.Offset),
		fmt.Sprint("DC_DELIVERIES=", d.Deliveries))
	cmd.Cancel = func() error { return cmd.Process.Signal(unix.SIGTERM) }
	cmd.WaitDelay = workerGrace
	return cmd
}

// renewDuring runs fn, and meanwhile keeps a message leased by calling renew.
func renewDuring(env *Env, d delivery, renew, fn func() error) error {
	done := make(chan error, 1)
	go func() { done <- fn() }()
	ticker := time.NewTicker(d.visibility() / 3)
	defer ticker.Stop()
	for {
		select {
		case err := <-done:
			return err
		case <-ticker.C:
			// After other errors it tries again: a new leader gives the lease its whole time.
			if err := renew(); errors.Is(err, unix.ESTALE) {
				warnLost(env, d, err)
				ticker.Stop()
			}
		}
	}
}

// warnIfLost turns the errors after which a worker should go on into a warning.
func warnIfLost(env *Env, d delivery, err error) error {
	if !errors.Is(err, unix.ESTALE) && !errors.Is(err, unix.EIO) {
		return err
	}
	warnLost(env, d, err)
	return nil
}

func warnLost(env *Env, d delivery, err error) {
	fmt.Fprintf(env.Stderr, "dcctl: message %d of partition %d may be delivered again: %s\n",
		d.Offset, d.Partition, explain(env, err))
}
