package ctl

import (
	"testing"

	"missingos/srv/dc/file"
)

func TestWarmIsCompleteOnlyIfTheCacheHasKeptEverything(t *testing.T) {
	before := file.CacheStatus{Bytes: 6}
	for _, c := range []struct {
		name  string
		after file.CacheStatus
		want  bool
	}{
		{"it has grown", file.CacheStatus{Bytes: 16, MissBytes: 10}, true},
		{"other data was evicted", file.CacheStatus{Bytes: 12, MissBytes: 10}, true},
		{"two links to a cached file", file.CacheStatus{Bytes: 6, HitBytes: 10}, true},
		{"the disk has space for a part", file.CacheStatus{Bytes: 6, HitBytes: 4, MissBytes: 6}, false},
		{"a write was dropped", file.CacheStatus{Bytes: 15, MissBytes: 10, DroppedBytes: 1}, false},
	} {
		r := warmResult{Bytes: 10, Cache: c.after}
		r.judge(before)
		if r.Complete != c.want {
			t.Errorf("%s: complete is %t", c.name, r.Complete)
		}
	}
}
