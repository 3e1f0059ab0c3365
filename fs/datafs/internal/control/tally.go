package control

import (
	"context"
	"io"

	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// tallyFile is the .dc/stat of a directory below the root, in one of its two forms. It is a stream: it may take longer
// than an operation may, and a value would be made for each look at its size. It counts for who opened it.
func (f *Files) tallyFile(key string, dir file.Ino, form func([]synth.Pair) []byte) synth.File {
	open := func(ctx context.Context, flags uint32) (synth.Source, error) {
		if flags&unix.O_ACCMODE != unix.O_RDONLY {
			return nil, dc.Errorf(dc.Denied, "open", ".dc/stat", "the file is read-only")
		}
		who := f.opener(ctx)
		a, err := f.cfg.Node.Stat(dc.WithPrincipal(ctx, who), dir, unix.R_OK|unix.X_OK)
		if err != nil {
			return nil, err
		}
		disk, err := f.diskStatus(dc.WithPrincipal(ctx, who), dir)
		if err != nil {
			return nil, err
		}
		tallier := f.cfg.Node.Tally(dir, who.UID == 0 && !synth.Privileged(ctx))
		if a.Quotas.Has(dir) {
			tallier = &quotaTallier{Tallier: tallier, files: f, dir: dir}
		}
		return &tallySource{Tallier: tallier, who: who, form: form, disk: disk}, nil
	}
	return synth.Stream(key, synth.StreamSpec{Open: open, Repeatable: true, Ends: true})
}

type tallySource struct {
	file.Tallier
	who  dc.Principal
	form func([]synth.Pair) []byte
	disk []synth.Pair
	told bool
}

func (s *tallySource) Next(ctx context.Context) ([]byte, error) {
	if s.told {
		return nil, io.EOF
	}
	t, err := s.Run(dc.WithPrincipal(ctx, s.who))
	if err != nil {
		return nil, err
	}
	s.told = true
	pairs := []synth.Pair{
		{Key: "files", Value: t.Files},
		{Key: "bytes", Value: t.Bytes},
		{Key: "directories", Value: t.Dirs},
		{Key: "apparent_bytes", Value: t.Size},
		{Key: "directories_unlisted", Value: t.Unlisted},
		{Key: "files_unsure", Value: t.Unsure},
	}
	if q, ok := s.Tallier.(*quotaTallier); ok {
		pairs = append(pairs, q.pairs()...)
	}
	return s.form(append(pairs, s.disk...)), nil
}

// A quotaTallier answers for a directory from the counts of its quota. It scans only while those are incomplete.
type quotaTallier struct {
	file.Tallier
	files *Files
	dir   file.Ino
	usage file.QuotaUsage
}

func (q *quotaTallier) Run(ctx context.Context) (_ file.Tally, err error) {
	bounded, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	want := file.Access{Ino: q.dir, Name: ".", Want: file.MayRead, Subtree: true}
	if err := q.files.cfg.Rights.Permit(bounded, want); err != nil {
		return file.Tally{}, err
	}
	if q.usage, err = q.files.cfg.Quotas.Usage(bounded, q.dir); err != nil {
		return file.Tally{}, err
	}
	u := q.usage
	if u.Counting || u.Removing || u.Limit == (file.Amount{}) {
		return q.Tallier.Run(ctx)
	}
	u.Sum.Add(file.Tally{Files: 1, Dirs: 1})
	return u.Sum, nil
}

// pairs returns the lines that .dc/stat has only for a directory with a quota.
func (q *quotaTallier) pairs() []synth.Pair {
	return []synth.Pair{
		{Key: "quota_bytes", Value: q.usage.Limit.Bytes},
		{Key: "quota_files", Value: q.usage.Limit.Files},
		{Key: "quota_counting", Value: q.usage.Counting},
	}
}
