package consensus

import (
	"math"
	"testing"

	"missingos/consensus/logstore"
)

type fixedLog struct {
	logstore.Store
	entries, bytes int64
}

func (l fixedLog) Size() (entries, bytes int64, ok bool) { return l.entries, l.bytes, true }

func TestGroupsShareOneBudgetForTheirLogs(t *testing.T) {
	for name, log := range map[string]fixedLog{
		"entries": {entries: maxKeptEntries * 3 / 4},
		"bytes":   {entries: 1000, bytes: maxKeptBytes * 3 / 4},
	} {
		h, store := &Host{}, &aheadLog{Store: log}
		a, b := &Group{host: h, store: store}, &Group{host: h, store: store}
		fits := func(g *Group, divisor int64) bool { return !g.logExceeds(uint64(log.entries), math.MaxInt64, divisor) }
		a.chargeLog(true)
		if !fits(a, 1) || fits(a, awayDivisor) || fits(b, 1) {
			t.Errorf("%s: only the first log should fit, and not for an absent member", name)
		}
		if h.recountKept([]*Group{b}); !fits(b, 1) {
			t.Errorf("%s: a closed group still counts", name)
		}
	}
}
