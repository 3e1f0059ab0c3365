package ctl

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// An envelope is a line of a topic's .dc/produce.
type envelope struct {
	Value    []byte            `json:"base64"`
	Key      string            `json:"key,omitempty"`
	Headers  map[string]string `json:"headers,omitempty"`
	Priority uint              `json:"priority,omitempty"`
	Delay    string            `json:"delay,omitempty"`
	ID       string            `json:"id,omitempty"`

	raw bool // publish the lines of standard input byte for byte
}

func envelopeFlags(fs *flag.FlagSet) *envelope {
	e := &envelope{Headers: map[string]string{}}
	fs.StringVar(&e.Key, "key", "", "the message's `key`; messages with the same key stay in order")
	fs.UintVar(&e.Priority, "priority", 0,
		"the priority, a `number` from 0 to 9; higher priorities are delivered first")
	fs.Func("header", "add a header, as `name=value`; may be repeated", func(s string) error {
		name, value, ok := strings.Cut(s, "=")
		if first, again := e.Headers[name]; again && first != value {
			return fmt.Errorf("the header %q is given twice", name)
		}
		if e.Headers[name] = value; !ok {
			return errors.New("want name=value")
		}
		return nil
	})
	return e
}

// produce publishes values at once, each in the envelope, and writes the answers to out.
func (e envelope) produce(env *Env, topic string, out io.Writer, values ...[]byte) error {
	if !utf8.ValidString(fmt.Sprint(e.Key, " ", e.ID, e.Headers)) { // JSON would replace the invalid bytes
		return usagef("--key, --id and --header must be UTF-8")
	}
	path, err := env.inTree(filepath.Join("topics", topic, ".dc/produce"))
	var request bytes.Buffer
	for _, e.Value = range values {
		err = errors.Join(err, json.NewEncoder(&request).Encode(e))
	}
	if err != nil {
		return err
	}
	return call(&Env{Stdout: out}, path, &request)
}

func topicPublish() *Command {
	return &Command{
		Noun: "topic", Verb: "publish", Args: "TOPIC [MESSAGE]", Short: "publish one message, or each line of standard input",
		Long: "Returns when the messages are stored by a majority of the replicas. With --json, it prints " +
			"their offsets.\n" +
			"With plain tools: echo MESSAGE >> /dc/topics/TOPIC/log, or write to .dc/produce",
		Example: "dcctl topic publish orders 'order 1' --key ada --id order-1\ndcctl topic publish orders < orders.txt",
		Flags: func(fs *flag.FlagSet) any {
			e := envelopeFlags(fs)
			fs.StringVar(&e.Delay, "delay", "", "delay publishing by this `duration`")
			fs.StringVar(&e.ID, "id", "",
				"deduplicate MESSAGE by this `id`, so that repeating the command publishes it only once")
			fs.BoolVar(&e.raw, "raw", false,
				"keep every byte of each line, including byte order marks, CRs and blank lines between JSON")
			return e
		},
		Run: func(ctx context.Context, env *Env, opts any, args []string) error {
			e, out := opts.(*envelope), io.Discard
			if env.JSON {
				out = env.Stdout
			}
			switch {
			case len(args) == 2:
				return e.produce(env, args[0], out, []byte(args[1]))
			case len(args) != 1:
				return usagef("topic publish needs a topic, and optionally a message")
			case e.ID != "":
				return usagef("--id needs a MESSAGE argument; it cannot be used for the lines of standard input")
			}
			split := textLines
			if e.raw {
				split = someLines
			}
			return until(ctx, func() error {
				input := interruptible(ctx, env.Stdin)
				return split(input, func(lines [][]byte) error { return e.produce(env, args[0], out, lines...) })
			})
		},
	}
}

// publishLines is how many lines are published at once: so many fit into a request with a key and some headers each.
const publishLines = 1024

// someLines hands fn whole lines, without their newlines, as soon as no further one is there to be had at once.
func someLines(r io.Reader, fn func([][]byte) error) error {
	in := bufio.NewReaderSize(r, dc.MaxValueBytes+1)
	for lines := [][]byte(nil); ; {
		line, err := in.ReadSlice('\n') // stays valid while the next is in the buffer
		if errors.Is(err, bufio.ErrBufferFull) {
			if err := passLongLine(in, line, fn); err != nil {
				return fmt.Errorf("%w; the lines before it are published", err)
			}
			continue
		}
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		if len(line) == 0 {
			return nil
		}
		lines = append(lines, bytes.TrimSuffix(line, []byte{'\n'}))
		if ahead, _ := in.Peek(in.Buffered()); len(lines) == publishLines || bytes.IndexByte(ahead, '\n') < 0 {
			if err := fn(lines); err != nil {
				return err
			}
			lines = nil
		}
	}
}

// passLongLine reads the rest of a line that has filled the buffer, and hands it to fn by itself. Only the topic knows
// whether it takes so much.
func passLongLine(in *bufio.Reader, start []byte, fn func([][]byte) error) error {
	line, err := bytes.Clone(start), bufio.ErrBufferFull
	for errors.Is(err, bufio.ErrBufferFull) {
		if len(line) > dc.MaxTopicMessageBytes+len("\r") {
			return fmt.Errorf("a line exceeds the limit of %d bytes (MaxTopicMessageBytes), whatever the topic's "+
				"max-message-bytes", dc.MaxTopicMessageBytes)
		}
		var more []byte
		more, err = in.ReadSlice('\n')
		line = append(line, more...)
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	line = bytes.TrimSuffix(line, []byte{'\n'})
	if err := fn([][]byte{line}); err != nil {
		return fmt.Errorf("a line of %d bytes: %w", len(line), err)
	}
	return nil
}

func topicCall() *Command {
	type opts struct {
		*envelope
		timeout time.Duration
	}
	return &Command{
		Noun: "topic", Verb: "call", Args: "TOPIC MESSAGE", Short: "publish a request and print the reply",
		Long: "The request gets a reply-to header that names a temporary topic. The first message that is " +
			"published to that topic is the reply. A server finds the header by reading requests from its " +
			"group's take.json.\n" +
			"With plain tools: see the manual page dc-topics.",
		Example: "dcctl topic call prices 'item 17' --timeout 5s",
		Exits:   ", 3 no reply came in time",
		Flags: func(fs *flag.FlagSet) any {
			o := &opts{envelope: envelopeFlags(fs)}
			fs.DurationVar(&o.timeout, "timeout", 30*time.Second, "give up after this `duration`")
			return o
		},
		Run: func(ctx context.Context, env *Env, given any, args []string) error {
			o := given.(*opts)
			if len(args) != 2 || o.timeout <= 0 {
				return usagef("topic call needs a topic, a message and a positive timeout")
			}
			return runTopicCall(ctx, env, args[0], []byte(args[1]), o.envelope, o.timeout)
		},
	}
}

func runTopicCall(ctx context.Context, env *Env, topic string, request []byte, e *envelope, timeout time.Duration) error {
	name := "reply-" + strings.ToLower(rand.Text())
	dir, err := env.inTree(filepath.Join("topics", name))
	if err != nil {
		return err
	}
	mask := unix.Umask(0)
	err = os.Mkdir(dir, 0o733) // anybody may answer, nobody else read the answer
	unix.Umask(mask)
	if err != nil {
		return err
	}
	control := func(line string) error { return os.WriteFile(filepath.Join(dir, ".dc/ctl"), []byte(line+"\n"), 0) }
	defer func() { _ = control("drop") }() // else it goes by itself
	if err := control(fmt.Sprint("temporary ", timeout+time.Minute)); err != nil {
		return err
	}
	e.Headers["reply-to"] = name
	if err := e.produce(env, topic, io.Discard, request); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	format := map[bool]string{true: "json", false: "raw"}[env.JSON]
	err = until(ctx, func() error {
		return call(env, filepath.Join(dir, ".dc/fetch"), strings.NewReader("follow limit=1 format="+format))
	})
	if errors.Is(err, context.DeadlineExceeded) {
		fmt.Fprintf(env.Stderr, "dcctl: no reply within %s; the request stays in %s (see dcctl topic groups %[2]s)\n", timeout, topic)
		return exitError(3)
	}
	return err
}
