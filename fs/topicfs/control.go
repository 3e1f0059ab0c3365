package topicfs

import (
	"context"
	"fmt"
	"strings"
	"unicode/utf8"

	"missingos/fs/safeguard"
	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
)

// control is the hidden directory of a topic.
func (t topic) control() synth.Dir {
	k := t.Key() + "/" + controlName
	children := []synth.Named{
		{Name: "ctl", Node: t.ctl(k + "/ctl")},
		{Name: "produce", Node: t.produce(k + "/produce")},
		{Name: "fetch", Node: t.fetch(k + "/fetch")},
		{Name: "partitions", Node: synth.Value(k+"/partitions", synth.ValueSpec{Attr: t.fileAttr(0o444), Read: t.partitionLines})},
	}
	children = append(children, synth.StatusFiles("stat", k+"/stat", t.stat)...)
	return synth.Static(k, children...)
}

func (t topic) stat(ctx context.Context) ([]synth.Pair, error) {
	st, err := t.store.Stat(ctx, t.d)
	total := st.Total()
	return append([]synth.Pair{
		{Key: "topic", Value: t.d.Name},
		{Key: "id", Value: t.d.ID},
		{Key: "partitions", Value: len(st.Partitions)},
		{Key: "messages", Value: total.Messages},
		{Key: "bytes", Value: total.NextByte - total.FirstByte},
		{Key: "first", Value: total.First},
		{Key: "next", Value: total.Next},
		{Key: "groups", Value: st.ConsumerGroups},
		{Key: "delayed", Value: total.Delayed},
		{Key: "stored-bytes", Value: total.StoredBytes},
		{Key: "created", Value: t.d.Created},
		{Key: "last-publish", Value: total.Last},
	}, safeguard.Stat(st.Settings.Safeguards, st.UsedBytes)...), err
}

// partitionLines has the columns, by tabs: partition, Raft group, first, next, messages, bytes.
func (t topic) partitionLines(ctx context.Context) (text []byte, err error) {
	st, err := t.store.Stat(ctx, t.d)
	for n, p := range st.Partitions {
		text = fmt.Appendf(text, "%d\t%s\t%d\t%d\t%d\t%d\n", n, p.Group, p.First, p.Next, p.Messages, p.NextByte-p.FirstByte)
	}
	return text, err
}

func (t topic) ctl(k string) synth.File {
	commands := []synth.Command{{Name: "drop", Do: func(ctx context.Context, args []string) error {
		if len(args) > 0 {
			return invalid("drop takes no arguments: it removes this topic")
		}
		return t.store.Drop(ctx, t.d, false)
	}}}
	for _, s := range settings {
		commands = append(commands, synth.Command{Name: s.name, Usage: s.usage, Do: func(ctx context.Context, args []string) error {
			if err := t.ownerOnly(ctx); err != nil { // an administrator may open the file for the quota
				return err
			}
			return t.store.Set(ctx, t.d, func(set *client.TopicSettings) error { return s.parse(set, strings.Join(args, " ")) })
		}})
	}
	path := "topics/" + t.d.Name
	commands = append(commands, safeguard.Commands(safeguards(t.store), t.d, path, t.ownerOnly)...)
	// As a table's, it is its owner's whatever the mode: settings such as retention and temporary delete messages.
	attr := t.fileAttr(0o044)
	attr.Mode |= 0o600
	return synth.Ctl(k, synth.CtlSpec{
		Attr: attr, Commands: commands, AdminPath: path,
		Settings: func(ctx context.Context) (text []byte, err error) {
			set, err := t.store.Settings(ctx, t.d)
			for _, s := range settings {
				if value := s.show(&set); value != nil {
					text = fmt.Appendln(text, s.name, value)
				}
			}
			return safeguard.AppendSettings(text, set.Safeguards), err
		},
	})
}

// settings are the lines of a topic's ctl. One that shows nil is left out.
var settings = []struct {
	name, usage string
	show        func(*client.TopicSettings) any
	parse       func(s *client.TopicSettings, words string) error
}{
	{"partitions", "N", func(s *client.TopicSettings) any { return s.Partitions }, func(s *client.TopicSettings, word string) error {
		n, err := parseNumber(word)
		s.Partitions = int(n)
		return err
	}},
	{"framing", "line|length|json", func(s *client.TopicSettings) any { return s.Framing }, func(s *client.TopicSettings, word string) (err error) {
		s.Framing, err = message.ParseFraming(word)
		return err
	}},
	{"key", "json:.FIELD|-", func(s *client.TopicSettings) any { return shown("json:", s.Key, none) }, parseKey},
	{"compact", "key [AGE]|-", func(s *client.TopicSettings) any { return shown("key ", s.Compact, none) }, parseCompact},
	{"dedupe", "DURATION", func(s *client.TopicSettings) any { return s.Dedupe }, func(s *client.TopicSettings, word string) (err error) {
		s.Dedupe, err = parseDuration(word)
		return err
	}},
	{"segment-bytes", "SIZE", func(s *client.TopicSettings) any { return s.SegmentBytes }, func(s *client.TopicSettings, word string) (err error) {
		if s.SegmentBytes, err = synth.Size(word); s.SegmentBytes == 0 {
			return invalid("%q is not a size such as 64M", word)
		}
		return err
	}},
	{"temporary", "DURATION|-", func(s *client.TopicSettings) any { return shown("", s.Temporary, none) }, func(s *client.TopicSettings, word string) (err error) {
		if s.Temporary = 0; word != none {
			s.Temporary, err = parseDuration(word)
		}
		return err
	}},
	{"retention", "DURATION|unlimited", func(s *client.TopicSettings) any { return shown("", s.Retention, unlimited) }, func(s *client.TopicSettings, word string) (err error) {
		s.Retention, err = synth.Duration(word, dc.MaxTopicRetention)
		return err
	}},
	{"retention-bytes", "SIZE|unlimited", func(s *client.TopicSettings) any { return shown("", s.RetentionBytes, unlimited) }, func(s *client.TopicSettings, word string) (err error) {
		s.RetentionBytes, err = synth.Size(word)
		return err
	}},
	{"unterminated", "publish|hold", showUnterminated, parseUnterminated},
	{"max-message-bytes", "SIZE", showMessageLimit, parseMessageLimit},
	{"timestamps", "publisher|append", showTimestamps, parseTimestamps},
}

func showMessageLimit(s *client.TopicSettings) any {
	if s.MaxMessageBytes == 0 {
		return nil
	}
	return s.MaxMessageBytes
}

func parseMessageLimit(s *client.TopicSettings, word string) error {
	size, err := synth.Size(word)
	switch {
	case word == unlimited:
		size = dc.MaxTopicMessageBytes
	case err != nil || size < dc.MaxValueBytes:
		return invalid("%q is not a size from 1M, the default, to 8M", word)
	}
	s.SetMessageLimit(size)
	return nil
}

func showTimestamps(s *client.TopicSettings) any {
	if !s.AppendTime {
		return nil
	}
	return "append"
}

func parseTimestamps(s *client.TopicSettings, word string) error {
	if word != "publisher" && word != "append" {
		return invalid("%q does not say whose time a message's timestamp is", word)
	}
	s.AppendTime = word == "append"
	return nil
}

func showUnterminated(s *client.TopicSettings) any {
	if s.HoldUnterminated {
		return "hold"
	}
	return "publish"
}

func parseUnterminated(s *client.TopicSettings, word string) error {
	if word != "hold" && word != "publish" {
		return invalid("%q does not say what to do with a line that has no newline yet", word)
	}
	s.HoldUnterminated = word == "hold"
	return nil
}

// shown is a value after a prefix, or the word for its being zero.
func shown[T comparable](prefix string, value T, ifZero string) string {
	var zero T
	if value == zero {
		return ifZero
	}
	return prefix + fmt.Sprint(value)
}

func parseKey(s *client.TopicSettings, word string) error {
	path, ok := strings.CutPrefix(word, "json:.")
	switch {
	case word == none:
		s.Key = ""
	case !ok || path == "" || !utf8.ValidString(path):
		return invalid("%q does not name a field; use the form json:.id or json:.user.id", word)
	default:
		s.Key = "." + path
	}
	return nil
}

func parseCompact(s *client.TopicSettings, words string) (err error) {
	switch by, age, _ := strings.Cut(words, " "); {
	case words == none:
		s.Compact = 0
	case by != "key":
		err = invalid("a topic can only be compacted by key, not by %q", by)
	case age == "":
		s.Compact = dc.TopicCompactAge
	default:
		s.Compact, err = parseDuration(age)
	}
	return err
}

// safeguards returns nil if the store has no quotas and no trash.
func safeguards(s Store) safeguard.Store {
	with, _ := s.(safeguard.Store)
	return with
}

// Quota implements synth.Limited.
func (d topicDir) Quota(ctx context.Context) (synth.Usage, error) {
	st, err := d.store.Stat(ctx, d.d)
	return synth.Usage{QuotaBytes: st.Settings.Safeguards.QuotaBytes, UsedBytes: st.UsedBytes}, err
}
