package topicfs

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"missingos/fs/internal/lines"
	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
)

// A consumeFile is a group's .dc/consume: one message at a time, for programs that pass messages on, such as dcctl.
// Each message follows a line that describes it, and a command written to the same descriptor says what became of it.
// Until then it counts as unread.
type consumeFile struct{ group }

var _ synth.Parallel = consumeFile{}

func (f consumeFile) Key() string { return f.key + "/" + controlName + "/consume" }

// Parallel lets the workers of one machine share a round.
func (f consumeFile) Parallel() bool { return true }

// Attr lets those write who may read: as with `next`, they settle only the message that they hold.
func (f consumeFile) Attr(context.Context) (synth.Attr, error) {
	a := f.fileAttr(0o444)
	a.Mode |= (a.Mode & 0o444) >> 1
	return a, nil
}

func (f consumeFile) Open(ctx context.Context, _ uint32) (synth.Handle, error) {
	r, err := f.openReader(ctx, withHeader)
	if err != nil {
		return nil, err
	}
	h := consumeHandle{reader: r}
	spec := lines.Spec{Grammar: consumeVerbs, Run: h.run, MaxBytes: dc.MaxCtlBytes}
	h.Lines = synth.NewLines(ctx, f.Key(), spec, r.commands)
	return h, nil
}

func (r *reader) appendHeader(dst []byte, d *client.TopicDelivery) []byte {
	const header = `{"partition":%d,"offset":%d,"deliveries":%d,"visibility_ms":%d,"framing":%q,"bytes":%d}` + "\n"
	return fmt.Appendf(dst, header, d.ID.Partition, d.ID.Offset, d.Deliveries, r.settings.Visibility.Milliseconds(),
		r.topic.Framing, r.topic.Framing.Size(&d.Message))
}

var consumeVerbs = lines.Verbs{
	{Name: "ack"},
	{Name: "nack", Usage: "[DURATION]"},
	{Name: "extend", Usage: "[DURATION]"},
	{Name: "keep"},
	{Name: "unread"},
	{Name: "stop"},
}

type consumeHandle struct {
	*reader
	*synth.Lines
}

var _ synth.Writer = consumeHandle{}

func (h consumeHandle) Read(ctx context.Context, dst []byte, off int64) (int, error) {
	if err := h.Sync(ctx); err != nil {
		return 0, err
	}
	return h.reader.Read(ctx, dst, off)
}

func (h consumeHandle) Suspend(ctx context.Context) (json.RawMessage, error) {
	h.commands = h.Save()
	return h.reader.Suspend(ctx)
}

func (h consumeHandle) Release() {
	h.Lines.Release()
	h.reader.Release()
}

func (h consumeHandle) run(ctx context.Context, text []byte) (err error) {
	for line := range strings.Lines(string(text)) {
		switch command := strings.TrimSpace(line); command {
		case "":
		case "stop":
			err = h.stop(ctx)
		case "keep":
			err = h.keep(ctx)
		default:
			err = h.settle(ctx, command)
		}
		if err != nil {
			return dc.Wrap(err, "topic.consume", h.group.path())
		}
	}
	return nil
}

// stop ends the reader as its close would. Unlike close(2) it returns only when the leader knows.
func (h consumeHandle) stop(ctx context.Context) error {
	ended := make(chan error, 1)
	go func() { ended <- h.end() }()
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// keep renews the lease of the message that was read last. Unlike extend it does not make the message count as read.
func (h consumeHandle) keep(ctx context.Context) error {
	if err := h.calling.take(ctx); err != nil {
		return err
	}
	defer h.calling.give()
	if err := h.reporting.take(ctx); err != nil { // so that giveBackOld does not run in between
		return err
	}
	defer h.reporting.give()
	h.mu.Lock()
	id, held, unread := h.current, h.unsettled, h.unread
	if held {
		h.takenAt, h.extended = time.Now(), 0
		restart(&h.expiry, h.keepFor(), h.giveBackOld)
	}
	h.mu.Unlock()
	if !held {
		return errNoMessage()
	}
	g := h.group
	if err := g.store.Settle(ctx, g.d, g.name, client.TopicExtend, *h.settings.Visibility, id); err != nil || !unread {
		return err
	}
	return g.store.Settle(ctx, g.d, g.name, client.TopicNotReadYet, 0, id)
}

func errNoMessage() error {
	return invalid("this descriptor holds no message; read one to its end first")
}

var outcomes = map[string]client.TopicOutcome{
	"ack": client.TopicAck, "nack": client.TopicNack, "extend": client.TopicExtend, "unread": client.TopicUnread,
}

func parseOutcome(command string) (outcome client.TopicOutcome, d time.Duration, err error) {
	verb, duration, timed := strings.Cut(command, " ")
	switch outcome, known := outcomes[verb]; {
	case known && !timed:
		return outcome, 0, nil
	case outcome == client.TopicNack || outcome == client.TopicExtend:
		d, err = parseDuration(duration)
		return outcome, d, err
	}
	return 0, 0, invalid("%.64q is not one of: ack, nack [DURATION], extend [DURATION], keep, unread, stop", command)
}

// settle runs a command for the message that was read last. An ack travels with the next read, as that of `next` does.
func (h consumeHandle) settle(ctx context.Context, command string) error {
	outcome, duration, err := parseOutcome(command)
	if err == nil {
		err = h.calling.take(ctx)
	}
	if err != nil {
		return err
	}
	defer h.calling.give()
	h.mu.Lock()
	id, held := h.current, h.unsettled
	if held {
		h.unread, h.unsettled, h.extended = false, outcome == client.TopicExtend, duration
	}
	h.mu.Unlock()
	switch {
	case !held:
		return errNoMessage()
	case outcome == client.TopicAck:
		h.consumer.Done(id)
		return nil
	}
	return h.group.store.Settle(ctx, h.group.d, h.group.name, outcome, duration, id)
}
