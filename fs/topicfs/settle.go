package topicfs

import (
	"cmp"
	"context"
	"strconv"
	"strings"
	"time"

	"missingos/fs/internal/lines"
	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/srv/dc/strict"
)

// A settleFile takes the ids of deliveries, one at the beginning of each line: `ack`, `nack` and `extend`.
type settleFile struct {
	group
	name    string
	outcome client.TopicOutcome
}

var _ synth.Parallel = settleFile{}

func (f settleFile) Key() string { return f.group.key + "/" + f.name }

// Parallel lets the workers of one machine share a round.
func (f settleFile) Parallel() bool { return true }

func (f settleFile) Attr(context.Context) (synth.Attr, error) { return f.fileAttr(0o222), nil }

func (f settleFile) Open(ctx context.Context, _ uint32) (synth.Handle, error) {
	saved, _, err := synth.Resumed[savedWriter](ctx)
	if err != nil {
		return nil, err
	}
	// A line may be as long as any of `take`.
	ids := batcher{framing: message.JSON, most: dc.MaxTopicTake, commit: f.settle, limitBytes: dc.MaxTopicMessageBytes}
	return openCommands(ctx, f.Key(), f, ids, saved), nil
}

// Judge implements lines.Grammar. An id alone takes effect at once: only that tells whether its lease is still valid.
func (f settleFile) Judge(_ context.Context, line string, cut bool) (lines.Verdict, error) {
	switch {
	case cut, strings.Trim(line, digits+":-") == "" && (len(line) == 1 || strings.TrimRight(line, ":-") != line):
		return lines.Partial, nil
	case f.outcome != client.TopicAck && strings.HasSuffix(line, " ") && isID(strings.TrimSpace(line)):
		return lines.Doubtful, nil
	case f.outcome == client.TopicExtend && isID(line):
		return lines.Repeatable, nil
	}
	return lines.Whole, nil
}

// Begins implements lines.Grammar.
func (settleFile) Begins(_, next string) bool { return isID(strict.Fields(next)[0]) }

func isID(word string) bool {
	_, err := parseID(word)
	return err == nil
}

// settle takes lines of `ID` or `ID DURATION`. A line may be one that was read from `take`: what follows a tab means nothing.
func (f settleFile) settle(ctx context.Context, lines [][]byte) (err error) {
	byDuration := map[time.Duration][]client.TopicLease{}
	for _, line := range lines {
		id, d, ok, err := parseSettlement(line, f.outcome)
		if err != nil {
			return dc.Wrap(err, "topic."+f.name, f.d.Name+"/groups/"+f.group.name)
		}
		if ok {
			byDuration[d] = append(byDuration[d], id)
		}
	}
	for d, ids := range byDuration {
		err = cmp.Or(err, f.store.Settle(ctx, f.d, f.group.name, f.outcome, d, ids...))
	}
	return err
}

// appendID appends a delivery's id as `take` shows it: OFFSET-LEASE, after `PARTITION:` unless that is 0.
func appendID(dst []byte, id client.TopicLease) []byte {
	if id.Partition > 0 {
		dst = append(strconv.AppendUint(dst, uint64(id.Partition), 10), ':')
	}
	return strconv.AppendUint(append(strconv.AppendUint(dst, id.Offset, 10), '-'), id.Lease, 10)
}

func parseID(word string) (client.TopicLease, error) {
	partition, rest, ok := strings.Cut(word, ":")
	if !ok {
		partition, rest = "0", word
	}
	offset, lease, _ := strings.Cut(rest, "-")
	p, errP := parseNumber(partition)
	o, errO := strconv.ParseUint(offset, 10, 64)
	l, errL := strconv.ParseUint(lease, 10, 64)
	if cmp.Or(errP, errO, errL) != nil {
		return client.TopicLease{}, invalid(
			"%.64q is not an id; ids are in the first column of take, such as 17-42 or 3:17-42", word)
	}
	return client.TopicLease{Partition: p, Offset: o, Lease: l}, nil
}
