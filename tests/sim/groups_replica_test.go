package sim

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"missingos/consensus"
	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// A realReplica is one node's replica of a group with a real state machine.
type realReplica struct {
	group *consensus.Group
	shard *storage.Shard
}

// shardMachine connects a shard to consensus as srv/node does, and reports every entry that it applies.
type shardMachine struct {
	*storage.Shard
	applying       func(consensus.Entry) storage.Entry
	skipCheckpoint bool
}

var (
	_ consensus.StateMachine = shardMachine{}
	_ consensus.Digester     = shardMachine{}
)

func (s shardMachine) Apply(entries []consensus.Entry) [][]consensus.Result {
	in := make([]storage.Entry, len(entries))
	for i, e := range entries {
		in[i] = s.applying(e)
	}
	out := make([][]consensus.Result, len(entries))
	for i, results := range s.Shard.Apply(in) {
		for _, r := range results {
			out[i] = append(out[i], consensus.Result{Body: r.Body, Err: r.Err})
		}
	}
	return out
}

func (s shardMachine) Checkpoint() error {
	if s.skipCheckpoint {
		return nil
	}
	return s.Shard.Checkpoint()
}

func (s shardMachine) Digest(ctx context.Context, at dc.Index) (consensus.Digest, error) {
	d, err := s.Shard.Digest(ctx, at)
	return consensus.Digest{Index: at, Rows: d.Rows, Bytes: d.Bytes, Sum: d.Sum[:]}, err
}

func (s shardMachine) Hold(at, atLeast dc.Index) (consensus.HeldState, error) {
	h, err := s.Shard.Hold(at, atLeast)
	if err != nil {
		return nil, err
	}
	return heldShard{h}, nil
}

func (s shardMachine) Restore(ctx context.Context, atLeast dc.Index, fetch consensus.Fetch) error {
	return s.Shard.Restore(ctx, atLeast, func(ctx context.Context, p storage.Pull) (io.ReadCloser, error) {
		return fetch(ctx, consensus.Pull{Format: uint32(p.Format), At: p.At, After: p.After})
	})
}

type heldShard struct{ *storage.Held }

func (h heldShard) Index() dc.Index { return h.Held.Index }

func (h heldShard) WriteSnapshot(ctx context.Context, p consensus.Pull, w io.Writer) error {
	return h.Held.WriteSnapshot(ctx, storage.Pull{Format: int(p.Format), At: p.At, After: p.After}, w)
}

// startCompressors sends one snapshot outside any bubble. Package storage makes its zstd encoder and decoder on first
// use, and channels that are made in one bubble cannot be used in the next.
var startCompressors = sync.OnceValue(func() error {
	dir, err := os.MkdirTemp("", "sim")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	shard, err := storage.Open(dir, ledger{}, storage.Config{})
	if err != nil {
		return err
	}
	defer shard.Close()
	line := command.Encode(dc.RequestID{}, []byte("append "+strings.Repeat("x", 1000)))
	shard.Apply([]storage.Entry{{Index: 1, Term: 1, Commands: [][]byte{line}}})
	return shard.Restore(context.Background(), 1, func(ctx context.Context, p storage.Pull) (io.ReadCloser, error) {
		h, err := shard.Hold(0, 1)
		if err != nil {
			return nil, err
		}
		defer h.Release()
		var stream bytes.Buffer
		return io.NopCloser(&stream), h.WriteSnapshot(ctx, p, &stream)
	})
})

// copySparse copies a directory tree and keeps the holes of its files: Badger's logs are mostly holes.
func copySparse(from, to string) error {
	return filepath.WalkDir(from, func(path string, e fs.DirEntry, err error) error {
		target := to + strings.TrimPrefix(path, from)
		switch {
		case err != nil:
			return err
		case e.IsDir():
			return os.Mkdir(target, 0o700)
		}
		return copySparseFile(path, target)
	})
}

func copySparseFile(from, to string) (err error) {
	src, err := os.Open(from)
	if err != nil {
		return err
	}
	defer src.Close()
	dst, err := os.Create(to)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dst.Close()) }()
	for end := int64(0); ; {
		start, err := src.Seek(end, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			size, err := src.Seek(0, io.SeekEnd)
			return errors.Join(err, dst.Truncate(size))
		}
		if err == nil {
			end, err = src.Seek(start, unix.SEEK_HOLE)
		}
		if err == nil {
			_, err = io.Copy(io.NewOffsetWriter(dst, start), io.NewSectionReader(src, start, end-start))
		}
		if err != nil {
			return err
		}
	}
}
