package backup

import (
	"context"
	"os"
	"sync"

	"missingos/srv/backup/store"
)

// Cached returns the same backup for a caller who reads rows several times. The first maxBytes that it fetches are kept
// in the empty file scratch, as they are stored, and are not fetched again.
func (b *Backup) Cached(scratch *os.File, maxBytes int64) *Backup {
	cached, repo := *b, *b.repo
	repo.store = &cachingStore{Store: repo.store, file: scratch, maxBytes: maxBytes, kept: map[request]keptBytes{}}
	cached.repo = &repo
	return &cached
}

// A cachingStore answers repeated requests from a file. It evicts nothing, since every scan begins at the first row.
type cachingStore struct {
	store.Store
	file     *os.File
	maxBytes int64

	mu        sync.Mutex
	kept      map[request]keptBytes
	usedBytes int64
}

type request struct {
	name   string
	offset int64
	length int
}

type keptBytes struct {
	offset int64
	length int
}

// ReadAt does without the file if that fails.
func (s *cachingStore) ReadAt(ctx context.Context, name string, p []byte, offset int64) (int, error) {
	q := request{name, offset, len(p)}
	s.mu.Lock()
	at, ok := s.kept[q]
	s.mu.Unlock()
	if ok && ctx.Err() == nil {
		if n, err := s.file.ReadAt(p[:at.length], at.offset); err == nil {
			return n, nil
		}
	}
	n, err := s.Store.ReadAt(ctx, name, p, offset)
	if err == nil {
		s.keep(q, p[:n])
	}
	return n, err
}

func (s *cachingStore) keep(q request, answer []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.usedBytes+int64(len(answer)) > s.maxBytes {
		return
	}
	if _, err := s.file.WriteAt(answer, s.usedBytes); err == nil {
		s.kept[q] = keptBytes{s.usedBytes, len(answer)}
		s.usedBytes += int64(len(answer))
	}
}
