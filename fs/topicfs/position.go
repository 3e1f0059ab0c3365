package topicfs

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"missingos/fs/internal/lines"
	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/message"
	"missingos/srv/dc/strict"
)

// A position is a place in a partition as people say it. The zero one is the beginning.
type position struct {
	offset   uint64
	time     time.Time
	by       int64
	relative bool
}

const latest = math.MaxUint64

func parsePosition(word string) (position, error) {
	if offset, ok := map[string]uint64{"earliest": 0, "latest": latest}[word]; ok {
		return position{offset: offset}, nil
	}
	if offset, err := strconv.ParseUint(word, 10, 63); err == nil {
		return position{offset: offset}, nil
	}
	if by, err := strconv.ParseInt(word, 10, 62); err == nil {
		return position{by: by, relative: true}, nil
	}
	if at, err := time.Parse(time.RFC3339, word); err == nil {
		return position{time: at}, nil
	}
	if ago, err := parseDuration(strings.TrimPrefix(word, "-")); err == nil && word[0] == '-' {
		return position{time: time.Now().Add(-ago)}, nil
	}
	return position{}, invalid(
		"expected earliest, latest, an offset, +N, -N, a time such as 2006-01-02T15:04:05Z or an age such as -10m, "+
			"not %q", word)
}

// resolve gives a position's offset in a partition where a relative one counts from base.
func (t topic) resolve(ctx context.Context, p position, partition uint32, base uint64) (c client.TopicCursor, err error) {
	c = client.TopicCursor{Partition: partition, Offset: p.offset}
	switch {
	case p.relative:
		c.Offset = uint64(max(0, int64(base)+p.by))
	case !p.time.IsZero():
		c.Offset, err = t.store.Find(ctx, t.d, partition, p.time)
	}
	return c, err
}

func checkPartition(n *uint32, partitions int) error {
	if n != nil && int(*n) >= partitions {
		return invalid("there is no partition %d: the topic has %d, counted from 0", *n, partitions)
	}
	return nil
}

// An offsetFile reads as a value; each line written to it is a seek, once (a value would commit its earlier lines again with each write).
type offsetFile struct {
	synth.File
	group group
}

func (f offsetFile) Open(ctx context.Context, _ uint32) (synth.Handle, error) {
	saved, _, err := synth.Resumed[savedOffset](ctx)
	if err != nil {
		return nil, err
	}
	value, err := synth.OpenPart(ctx, f.File, saved.Value)
	if err != nil {
		return nil, err
	}
	seeks := batcher{framing: message.Line, most: dc.MaxTopicPartitions, commit: f.group.seek}
	return offsetHandle{value, openCommands(ctx, f.Key(), f, seeks, saved.Writer)}, nil
}

// Judge implements lines.Grammar. A number alone moves all partitions, but it may be that of the one to move.
func (f offsetFile) Judge(ctx context.Context, line string, cut bool) (lines.Verdict, error) {
	if cut || len(line) == 1 && strings.Contains("+-el", line) { // a sign, earliest or latest
		return lines.Partial, nil
	}
	n, err := parseNumber(strings.TrimSpace(line))
	if mayBePartition := err == nil && n < dc.MaxTopicPartitions; !mayBePartition {
		return lines.Whole, nil
	}
	g, err := f.group.store.Group(ctx, f.group.d, f.group.name)
	if int(n) < len(g.Partitions) && (len(g.Partitions) > 1 || lines.EndsInSpace(line)) {
		return lines.Doubtful, err
	}
	return lines.Whole, err
}

// Begins implements lines.Grammar.
func (offsetFile) Begins(previous, next string) bool {
	words := strict.Fields(next)
	if _, err := parseNumber(strings.TrimSpace(previous)); err == nil && lines.EndsInSpace(previous) {
		return len(words) > 1
	}
	_, err := parsePosition(words[0])
	return err == nil
}

type offsetHandle struct {
	synth.ValuePart
	commandWriter
}

func (h offsetHandle) Read(ctx context.Context, dst []byte, off int64) (int, error) {
	if err := h.Sync(ctx); err != nil {
		return 0, err
	}
	return h.ValuePart.Read(ctx, dst, off)
}

type savedOffset struct {
	Value  json.RawMessage
	Writer savedWriter
}

// CrashState replaces that of the commandWriter, which knows nothing of the value.
func (offsetHandle) CrashState() (json.RawMessage, bool) { return nil, false }

func (h offsetHandle) Suspend(ctx context.Context) (json.RawMessage, error) {
	value, err := h.ValuePart.Suspend(ctx)
	if err != nil {
		return nil, err
	}
	return handover.Marshal(savedOffset{value, h.suspend()})
}

// offset is a number, or with several partitions a line `PARTITION OFFSET` for each.
func (c group) offset(ctx context.Context) (text []byte, err error) {
	g, err := c.store.Group(ctx, c.d, c.name)
	if len(g.Partitions) == 1 {
		return fmt.Appendln(nil, g.Total.Offset), err
	}
	for n, p := range g.Partitions {
		text = fmt.Appendln(text, n, p.Offset)
	}
	return text, err
}

// seek moves the group by lines of `POSITION`, for all partitions, or `PARTITION POSITION`.
func (c group) seek(ctx context.Context, lines [][]byte) error {
	g, err := c.store.Group(ctx, c.d, c.name)
	if err != nil {
		return err
	}
	wanted := map[uint32]position{}
	for _, line := range lines {
		if err := parseSeek(strict.Fields(string(strict.TrimBOM(line))), len(g.Partitions), wanted); err != nil {
			return dc.Wrap(err, "topic.seek", c.d.Name+"/groups/"+c.name)
		}
	}
	var cursors []client.TopicCursor
	for n, p := range wanted {
		cursor, err := c.resolve(ctx, p, n, g.Partitions[n].Offset)
		if err != nil {
			return err
		}
		cursors = append(cursors, cursor)
	}
	if len(cursors) == 0 {
		return nil
	}
	return c.store.Seek(ctx, c.d, c.name, cursors)
}

func parseSeek(words []string, partitions int, wanted map[uint32]position) error {
	if len(words) == 0 {
		return nil
	}
	p, err := parsePosition(words[len(words)-1])
	if err != nil {
		return err
	}
	move := func(n uint32) error {
		if _, moved := wanted[n]; moved && p.relative { // it would count from the old offset
			return invalid("%s follows another move of partition %d; write it by itself", words[len(words)-1], n)
		}
		wanted[n] = p
		return nil
	}
	if len(words) == 1 {
		for n := range uint32(partitions) {
			err = cmp.Or(err, move(n))
		}
		return err
	}
	n, err := parseNumber(strings.Join(words[:len(words)-1], " "))
	if err != nil {
		return err
	}
	return cmp.Or(checkPartition(&n, partitions), move(n))
}
