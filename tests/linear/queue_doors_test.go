package linear

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"missingos/srv/client"
	"missingos/srv/dc/message"
	"missingos/tests/internal/unpolled"
)

// A door is how one node's programs use the topic.
type door interface {
	publish(ctx context.Context, items []Item) error
	// take waits some time for one message, as a reader that is new; count 0 if none came.
	take(ctx context.Context) (item Item, count int, settle func(verb string) error)
	log(ctx context.Context) ([]Item, error)
	drained(ctx context.Context) bool
}

// value is long enough for segments to roll all the time, and too short to be compressed.
func (i Item) value() string { return fmt.Sprintf("%d %-220d", i.Producer, i.Sequence) }

func parseItem(value string) (i Item) {
	if _, err := fmt.Sscan(value, &i.Producer, &i.Sequence); err != nil || value != i.value() {
		panic(fmt.Sprintf("nobody has published %q", value))
	}
	return i
}

type clientDoor struct {
	*client.Topics
	d client.Descriptor
}

func (c clientDoor) publish(ctx context.Context, items []Item) error {
	var out []client.Outgoing
	for _, i := range items {
		out = append(out, client.Outgoing{
			Message:  message.Message{Key: []byte(i.key()), Value: []byte(i.value())},
			Handling: &client.Handling{Producer: fmt.Sprint(i.Producer), Sequence: uint64(i.Sequence)},
		})
	}
	return c.Publish(ctx, c.d, out)
}

func (c clientDoor) take(ctx context.Context) (Item, int, func(string) error) {
	waiting, cancel := context.WithTimeout(ctx, takeWait)
	defer cancel()
	got, _ := c.Consumer(c.d, "g").Next(waiting, 1)
	if len(got) == 0 {
		return Item{}, 0, nil
	}
	return parseItem(string(got[0].Message.Value)), int(got[0].Deliveries), func(verb string) error {
		return c.Settle(ctx, c.d, "g", map[string]client.TopicOutcome{"ack": client.TopicAck, "nack": client.TopicNack}[verb], 0, got[0].ID)
	}
}

func (c clientDoor) log(ctx context.Context) (items []Item, err error) {
	for p := range uint32(queuePartitions) {
		for cursor, more := (client.TopicCursor{Partition: p}), true; more && err == nil; {
			more, err = c.Fetch(ctx, c.d, &cursor, func(ms []message.Message, _ message.Framing) error {
				for _, m := range ms {
					items = append(items, parseItem(string(m.Value)))
				}
				return nil
			})
		}
	}
	return items, err
}

func (c clientDoor) drained(ctx context.Context) bool {
	g, err := c.Group(ctx, c.d, "g")
	return err == nil && g.Total.Lag == 0
}

// A fileDoor is the topic's directory in a mount.
type fileDoor string

func (f fileDoor) path(name string) string { return filepath.Join(string(f), name) }

func produceRequest(items []Item) (request []byte) {
	for _, i := range items {
		request = fmt.Appendf(request, `{"producer":"%d","sequence":%d,"key":%q,"value":%q}`, i.Producer, i.Sequence, i.key(), i.value())
	}
	return request
}

func (f fileDoor) publish(_ context.Context, items []Item) error {
	request := produceRequest(items)
	file, err := unpolled.OpenFile(f.path(".dc/produce"), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	if _, err = file.Write(request); err == nil {
		_, err = file.Read(request)
	}
	return err
}

func (f fileDoor) take(ctx context.Context) (Item, int, func(string) error) {
	fd, err := unix.Open(f.path("groups/g/take.json"), unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return Item{}, 0, nil
	}
	defer unix.Close(fd)
	buf := make([]byte, 4096)
	n, err := unix.Read(fd, buf)
	for (err == unix.EAGAIN || err == unix.EINTR) && ctx.Err() == nil {
		n, err = unix.Read(fd, buf)
	}
	if err != nil {
		return Item{}, 0, nil
	}
	var m struct {
		ID, Value  string
		Deliveries int
	}
	_ = json.Unmarshal(buf[:n], &m) // parseItem tells
	return parseItem(m.Value), m.Deliveries, func(verb string) error {
		return unpolled.WriteFile(f.path("groups/g/"+verb), []byte(m.ID), 0)
	}
}

func (f fileDoor) log(context.Context) (items []Item, err error) {
	text, err := unpolled.ReadFile(f.path("log"))
	if err != nil {
		return nil, err
	}
	for line := range strings.Lines(string(text)) {
		items = append(items, parseItem(line[:len(line)-1]))
	}
	return items, nil
}

func (f fileDoor) drained(context.Context) bool {
	lag, _ := unpolled.ReadFile(f.path("groups/g/lag"))
	return string(lag) == "0\n"
}
