package rowkinds

import (
	"strings"

	"missingos/srv/dc"
)

// The tests import the state machines, and so cannot be in this package.

// A Declaration is a kind as the tests see it.
type Declaration struct {
	Prefix, What, Why          string
	Restored, Rebuilt, Dropped bool
}

// Tables has the table of each package of storage/machine, and Groups the package of each kind of group.
var (
	Tables = map[string]Table{"meta": Meta, "data": Data, "kv": KV, "lock": Lock, "topic": Topic, "job": jobs}
	Groups = map[string]string{
		dc.KindMeta: "meta", dc.KindData: "data", dc.KindKV: "kv", dc.KindLock: "lock", dc.KindTopic: "topic",
		dc.KindJobs: "job",
	}
	Shard = shard
)

// Declarations lists a table.
func (t Table) Declarations() (all []Declaration) {
	for _, k := range t.kinds {
		all = append(all, Declaration{
			t.prefix + string(k.tag), k.what, k.why, k.fate == restored, k.fate == rebuilt, k.fate == dropped,
		})
	}
	return all
}

// Of finds the declaration of a row.
func (t Table) Of(key string) (Declaration, bool) {
	for _, d := range t.Declarations() {
		if strings.HasPrefix(key, d.Prefix) {
			return d, true
		}
	}
	return Declaration{}, false
}
