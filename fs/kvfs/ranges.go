package kvfs

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"strconv"
	"strings"
	"unicode/utf8"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

// rangesFile has a line for each range of a table.
func rangesFile(key string, s Store, t client.Descriptor, heading string, line func([]byte, client.KVRange) []byte) synth.File {
	a := door(t, mayRead) // bounds are keys
	a.Mode &^= 0o222
	content := func(ctx context.Context) ([]byte, error) {
		st, err := s.TableStat(ctx, t)
		text := []byte(heading)
		for _, g := range st.Ranges {
			text = line(text, g)
		}
		return text, err
	}
	return synth.Value(key, synth.ValueSpec{
		Attr: a,
		Read: func(ctx context.Context) ([]byte, error) {
			if err := synth.AuthorizeBelow(ctx, dc.VerbRead, "kv/"+t.Name); err != nil {
				return nil, err
			}
			return content(ctx)
		},
		Size: func(ctx context.Context) (int64, error) { // the policy does not hide stat(2)
			text, err := content(ctx)
			return int64(len(text)), err
		},
	})
}

func appendRange(b []byte, g client.KVRange) []byte {
	return fmt.Appendf(b, "%s %s %s %s %d\n", boundText(g.Start), boundText(g.End), g.Group, leaderText(g), g.Bytes)
}

const topHeading = "# start end group leader epoch state rows bytes load\n"

func appendTop(b []byte, g client.KVRange) []byte {
	word := func(bound string) string { return strings.ReplaceAll(boundText(bound), " ", `\x20`) }
	state := "served"
	if g.Leaving {
		state = "moving"
	}
	return fmt.Appendf(b, "%s %s %s %s %d %s %d %d %.0f\n", word(g.Start), word(g.End), g.Group, leaderText(g), g.Epoch, state, g.Rows, g.Bytes, g.Load)
}

func leaderText(g client.KVRange) string {
	if g.Leader == 0 {
		return "-"
	}
	return g.Leader.String()
}

// boundText writes a range's bound: - for none, and in quotes, as a Go string, what would not read as one word.
func boundText(key string) string {
	if key == "" {
		return noBound
	}
	if quoted := strconv.Quote(key); key == noBound || len(quoted) != len(key)+2 || strings.Contains(key, " ") {
		return quoted
	}
	return key
}

const noBound = "-"

// takeBound reads what boundText wrote, up to a slash or white space.
func takeBound(text string) (bound, rest string, ok bool) {
	if quoted, err := strconv.QuotedPrefix(text); err == nil && text[0] == '"' && utf8.ValidString(quoted) {
		bound, _ = strconv.Unquote(quoted) // QuotedPrefix has checked it
		return bound, text[len(quoted):], true
	}
	end := strings.IndexAny(text+"/", `/"`+strict.Space)
	if bound = text[:end]; bound == noBound {
		bound = ""
	}
	return bound, text[end:], end > 0
}

func groupsOf(st client.KVStat) int {
	groups := map[dc.GroupID]bool{}
	for _, g := range st.Ranges {
		groups[g.Group] = true
	}
	return len(groups)
}

// appendSettings adds the lines of ctl that nodes since 0.7 have.
func appendSettings(b []byte, st client.KVStat) []byte {
	s := st.Settings
	if s.Auto == nil {
		return b
	}
	ranges := "manual"
	if *s.Auto {
		ranges = "auto"
	}
	if st.Hashed {
		b = fmt.Appendf(b, "hash %d\n", len(st.Ranges))
	}
	return fmt.Appendf(b, "versions %d\nranges %s\nrange-bytes %d\nrange-load %d\n", s.Versions, ranges, s.RangeBytes, s.RangeLoad)
}

// rangeCommands are those of ctl about versions and ranges; all are for the table's owner.
func rangeCommands(s Store, t client.Descriptor) []synth.Command {
	owners := func(verb, usage string, words int, do func(ctx context.Context, args []string) error) synth.Command {
		return synth.Command{Name: verb, Usage: usage, Quoted: true, Do: func(ctx context.Context, raw []string) error {
			args := make([]string, len(raw))
			for i, word := range raw {
				var err error
				if args[i], _, err = cutWord(word); err != nil {
					return err
				}
			}
			if len(args) != words {
				return dc.Errorf(dc.Invalid, "kv."+verb, t.Name,
					"%s takes %d argument(s); put a key with spaces in double quotes", verb, words)
			}
			if verb == "move" && raw[0] == noBound { // in quotes it is a key
				args[0] = ""
			}
			if err := ownerOnly(ctx, s, "kv."+verb, t); err != nil {
				return err
			}
			return do(ctx, args)
		}}
	}
	setting := func(verb, usage string, parse func(word string, to *client.KVSettings) error) synth.Command {
		return owners(verb, usage, 1, func(ctx context.Context, args []string) error {
			var to client.KVSettings
			if err := parse(args[0], &to); err != nil {
				return err
			}
			return configure(ctx, s, t, to)
		})
	}
	return []synth.Command{
		setting("versions", "N", func(word string, to *client.KVSettings) error { return parseCount(word, &to.Versions) }),
		setting("hash", "RANGES", func(word string, to *client.KVSettings) error { return parseCount(word, &to.Hash) }),
		setting("ranges", "auto|manual", parseAuto),
		setting("range-bytes", "SIZE", parseRangeBytes),
		setting("range-load", "OPERATIONS", func(word string, to *client.KVSettings) error { return parseCount(word, &to.RangeLoad) }),
		owners("split", "KEY", 1, func(ctx context.Context, args []string) error { return s.Split(ctx, t, args[0]) }),
		owners("merge", "KEY", 1, func(ctx context.Context, args []string) error { return s.Merge(ctx, t, args[0]) }),
		owners("spread", "", 0, func(ctx context.Context, _ []string) error { return s.Spread(ctx, t) }),
		owners("move", "START|- GROUP", 2, func(ctx context.Context, args []string) error {
			to, err := s.Group(ctx, args[1])
			if err != nil {
				return err
			}
			return s.Move(ctx, t, args[0], to)
		}),
	}
}

func configure(ctx context.Context, s Store, t client.Descriptor, to client.KVSettings) error {
	if to.Hash > 0 { // what ctl says can be written back
		if st, err := s.TableStat(ctx, t); err != nil || st.Hashed && len(st.Ranges) == int(to.Hash) {
			return err
		}
	}
	return s.Configure(ctx, t, to)
}

func parseCount(word string, to *uint32) error {
	n, err := strconv.ParseUint(word, 10, 32)
	if *to = uint32(n); err != nil || n == 0 {
		return dc.Errorf(dc.Invalid, "", "", "%q is not a positive whole number", word)
	}
	return nil
}

func parseAuto(word string, to *client.KVSettings) error {
	if to.Auto = new(word == "auto"); !*to.Auto && word != "manual" {
		return dc.Errorf(dc.Invalid, "", "", "%q is neither auto nor manual", word)
	}
	return nil
}

func parseRangeBytes(word string, to *client.KVSettings) error {
	n, err := synth.Size(word)
	to.RangeBytes = cmp.Or(n, math.MaxUint64) // unlimited is refused with the limits
	return err
}
