package jobfs

import (
	"context"
	"io"
	"strconv"
	"time"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
)

// retryPause is between two looks at a job whose leader does not answer.
const retryPause = 200 * time.Millisecond

func value(key string, read func(context.Context) ([]byte, error)) synth.File {
	return synth.Value(key, synth.ValueSpec{Read: read})
}

// stream is a file whose content next makes as it is read, from a position that it moves. It goes on through an
// election or a restart: next is called again, and must go on where it was. It ends with the job j at the latest.
func stream[P any](j *job, key string, attr synth.Attr, next func(context.Context, *P) ([]byte, error)) synth.File {
	open := func(ctx context.Context, _ uint32) (synth.Source, error) {
		at, _, err := synth.Resumed[P](ctx)
		return synth.ResumablePages(func(ctx context.Context) ([]byte, error) {
			text, err := next(ctx, &at)
			if err == nil || err == io.EOF || dc.KindOf(err) != dc.Unavailable {
				return text, err
			}
			retry.Sleep(ctx, retryPause)
			return nil, ctx.Err()
		}, synth.At(&at)), err
	}
	return synth.Stream(key, synth.StreamSpec{Attr: attr, Open: open, Ends: j.record.Ended()})
}

// table is a file of a heading and the pages that next gives, up to an empty one.
func table(key, heading string, open func() func(context.Context) ([]byte, error)) synth.File {
	return synth.Listing(key, func(context.Context) synth.Source {
		next, before, ended := open(), []byte("# "+heading+"\n"), false
		return synth.Pages(func(ctx context.Context) ([]byte, error) {
			if ended {
				return nil, io.EOF
			}
			rows, err := next(ctx)
			if err != nil {
				return nil, err
			}
			ended = len(rows) == 0
			rows, before = append(before, rows...), nil
			return rows, nil
		})
	})
}

// numbered is a directory whose names are numbers, listed in their order.
type numbered struct {
	synth.Node
	dirs bool
	list func(ctx context.Context, from uint32, limit int) ([]uint32, error) // may give earlier ones, and more
	find func(ctx context.Context, key string, n uint32) (synth.Node, error) // nil if there is none
}

func (d numbered) Lookup(ctx context.Context, name string) (synth.Node, error) {
	if n, err := strconv.ParseUint(name, 10, 31); err == nil && strconv.FormatUint(n, 10) == name {
		if node, err := d.find(ctx, d.Key()+"/"+name, uint32(n)); node != nil || err != nil {
			return node, err
		}
	}
	return nil, dc.Errorf(dc.NotFound, "lookup", d.Key()+"/"+name, "")
}

func (d numbered) List(ctx context.Context, after string, limit int) (list []synth.DirEntry, err error) {
	from := uint32(0)
	if n, err := strconv.Atoi(after); err == nil {
		from = uint32(n) + 1
	}
	numbers, err := d.list(ctx, from, limit)
	for _, n := range numbers {
		if name := strconv.Itoa(int(n)); n >= from && len(list) < limit {
			list = append(list, synth.DirEntry{Name: name, IsDir: d.dirs, Key: d.Key() + "/" + name})
		}
	}
	return list, err
}

// when keeps zero as the zero time.
func when(ms int64) time.Time {
	if ms == 0 {
		return time.Time{}
	}
	return time.UnixMilli(ms)
}

func stamp(ms int64) string {
	if ms == 0 {
		return "-"
	}
	return when(ms).UTC().Format(time.RFC3339)
}
