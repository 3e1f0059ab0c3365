package main

import (
	"maps"
	"slices"
	"sync"

	"github.com/moby/buildkit/solver"
	"github.com/moby/buildkit/solver/bboltcachestorage"
)

// A keyStore has the cache's keys, and knows which results this build has added.
type keyStore struct {
	*bboltcachestorage.Store

	mu                      sync.Mutex
	addedKeys, addedResults map[string]bool
}

func openKeyStore() (*keyStore, error) {
	store, err := bboltcachestorage.NewStore(stateDir + "/cache.db")
	return &keyStore{Store: store, addedKeys: map[string]bool{}, addedResults: map[string]bool{}}, err
}

func (s *keyStore) AddResult(key string, result solver.CacheResult) error {
	s.mu.Lock()
	s.addedKeys[key], s.addedResults[result.ID] = true, true
	s.mu.Unlock()
	return s.Store.AddResult(key, result)
}

// forgetReplaced follows a build without the cache. It drops the earlier results of that build's steps, and of all
// steps after them. A key depends only on the instructions, so a longer Dockerfile would still get the old layers.
func (s *keyStore) forgetReplaced() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	seen, replaced := maps.Clone(s.addedKeys), map[string]bool{}
	for keys := slices.Collect(maps.Keys(seen)); len(keys) > 0; keys = keys[1:] {
		err := s.WalkResults(keys[0], func(result solver.CacheResult) error {
			if !s.addedResults[result.ID] {
				replaced[result.ID] = true
			}
			return nil
		})
		if err != nil {
			return err
		}
		err = s.WalkLinksAll(keys[0], func(next string, _ solver.CacheInfoLink) error {
			if !seen[next] {
				seen[next], keys = true, append(keys, next)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	for id := range replaced {
		if err := s.Release(id); err != nil {
			return err
		}
	}
	return nil
}
