package kv

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/replace"
	"missingos/srv/shortlease"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// A footprint is all that the leader must know of a command before it proposes it.
type footprint struct {
	version uint32 // of the command; 0: the latest that all nodes know
	// frees says that it makes room, or ends what others wait for, so that it is accepted at the disk's reserve.
	frees bool
	bulk  bool // it can change the rows of uses[0] faster than they are indexed
	uses  []tableUse

	puts  []*command.KVPut     // which may be steps of replacements
	reads map[replace.Key]bool // the rows whose replacements it waits for

	rows    func() rowSet      // those whose locks it waits for; nil: none
	purpose purpose            // in the queue of those rows
	crosses bool               // it involves other groups, so it also waits for holds
	prepare *command.KVPrepare // the command itself, if it is one

	// These have the existing rows that it may change or hand to another group. Their leases must end first.
	// Unless changed is empty, it also covers all that it may create; see shortlease.Table.ViewOf.
	changed []shortlease.Key
	removed []shortlease.Key // those of them that may go away
	tree    shortlease.Key   // the one of them whose change can affect what is below it
	dirs    []shortlease.Key // the tables that it may remove
}

// A tableUse is what a command does in one table.
type tableUse struct {
	table       uint64
	counted     [][]byte        // a key for each operation that it counts as in the table's load
	growthBytes int             // the most that it can add, apart from an undo
	assigns     bool            // it may give values to rows
	part        *command.KVPart // in a transaction over several tables or groups
}

// footprintOf is the one place that knows what each command touches.
func footprintOf(op proto.Message) (f footprint) {
	switch c := op.(type) {
	case *command.KVPut:
		f.put(c.Table, c)
		f.lock(c.Table, c.Key)
	case *command.KVPuts: // it waits for no lock, because the client sends again what was left out
		f.version = 2
		f.put(c.Table, c.Puts...)
	case *command.KVTxn:
		f.txns(c.Table, c)
	case *command.KVTxns:
		f.txns(c.Table, c.Txns...)
		f.bulk = len(c.Txns) > 1
	case *command.KVPrepare:
		f.parts(preparing, c.Parts)
		f.crosses, f.prepare = true, c
	case *command.KVDecide:
		voted := func(p *command.KVPart) bool { return p.Vote != nil }
		f.parts(deciding, slices.DeleteFunc(slices.Clone(c.Parts), voted))
		f.crosses = len(c.Id) > 0
	case *command.KVLoad:
		f.load(c)
	case *command.KVMkdir:
		f.row(c.Table, c.Key, len(c.Key))
	case *command.KVRemove:
		f.row(c.Table, c.Key, 0)
		f.remove(c.Table, c.Key)
		f.frees = c.Remover == 0
	case *command.KVSetAttr:
		f.row(c.Table, c.Key, 0)
		f.write(c.Table, c.Key)
		f.tree = leaseKey(c.Table, c.Key)
	case *command.KVRename:
		f.rename(c, tableUse{counted: [][]byte{c.To}, growthBytes: renameGrowth(c), assigns: true})
		f.lock(c.Table, c.From, c.To)
	case *command.KVLend: // nothing that KVSettle changes can be read until then
		f.rename(c.Rename, tableUse{counted: [][]byte{c.Rename.From}, growthBytes: renameGrowth(c.Rename)})
		f.lock(c.Rename.Table, c.Rename.From)
		f.version, f.crosses = 2, true
	case *command.KVLand:
		f.rename(c.Intent.Rename, tableUse{assigns: true})
		f.lock(c.Intent.Rename.Table, c.Intent.Rename.To)
		f.version, f.frees = 2, true
	case *command.KVDrop:
		f.changeTable(c.Table)
		f.rows = func() rowSet { return rowSet{whole: c.OnlyIfEmpty, table: c.Table} }
		f.dirs, f.frees = f.changed, true
	case *command.KVExpire:
		f.changed, f.frees = []shortlease.Key{{Expires: true}}, true
		f.rows, f.purpose = func() rowSet { return wholeTable(0) }, expiring
	case *command.EndTrash:
		f.changeTable(c.Id)
		f.frees = true
	case *command.KVTell:
		f.changeTable(c.Table)
		f.version, f.frees = 2, true
	case *command.KVMoveStep:
		f.moveStep(c)

	// The rest change no row that can be read. Those of a prepared transaction are locked, and those of KVRemovedStep
	// are in the trash.
	case *command.KVAdvance, *command.KVJoin, *command.KVTold, *command.KVPurge, *command.KVSettle:
		f.version, f.frees = 2, true
	case *command.KVFinish, *command.KVResolve, *command.KVSweep, *command.KVHolders, *command.KVUniqueStep,
		*command.KVRemovedStep, *command.KVFold:
		f.frees = true
	case *command.KVSetTable:
		f.frees = c.Safeguards != nil
	case *command.KVSplit, *command.KVMerge, *command.KVIndexStep, *command.KVTextUpdate:
	default:
		f.changeTable(0)
	}
	return f
}

func (f *footprint) put(table uint64, puts ...*command.KVPut) {
	use := tableUse{table: table, assigns: true}
	for _, c := range puts {
		f.write(table, c.Key)
		use.counted = append(use.counted, c.Key)
		empties := (c.MustExist || c.IfCreated != 0) && len(c.Data) == 0 && c.Offset == 0
		if !c.Undo && !empties { // these must work without the other groups
			use.growthBytes += len(c.Key) + len(c.Data) + int(c.Offset)
		}
	}
	f.puts, f.uses = puts, []tableUse{use}
}

// row is for a command that names one row and gives it no value.
func (f *footprint) row(table uint64, key []byte, growthBytes int) {
	f.uses = []tableUse{{table: table, counted: [][]byte{key}, growthBytes: growthBytes}}
	f.lock(table, key)
}

// txns waits only for the locks of the first transaction, because the client sends again those that were left out.
func (f *footprint) txns(table uint64, txns ...*command.KVTxn) {
	f.uses = []tableUse{f.useByTxns(table, txns...)}
	f.rows = func() rowSet { return rowsOf(table, kv.TxnKeys(txns[0])...) }
}

func (f *footprint) parts(p purpose, parts []*command.KVPart) {
	for _, part := range parts {
		use := f.useByTxns(part.Txn.Table, part.Txn)
		use.part = part
		f.uses = append(f.uses, use)
		f.rows, f.purpose = func() rowSet { return rowsOfParts(parts) }, p
	}
}

// useByTxns counts a batch as one operation, like a load. Spreading the table would only cut the batches short.
func (f *footprint) useByTxns(table uint64, txns ...*command.KVTxn) tableUse {
	const numberBytes = len("-9223372036854775808")
	if f.reads == nil {
		f.reads = map[replace.Key]bool{}
	}
	use := tableUse{table: table, assigns: true}
	for _, txn := range txns {
		for _, key := range kv.TxnKeys(txn) {
			if f.reads[rowKey(table, key)] = true; use.counted == nil {
				use.counted = [][]byte{key}
			}
		}
		for _, a := range slices.Concat(txn.Then, txn.Otherwise) {
			switch a.Act.(type) {
			case *command.KVAction_Get:
			case *command.KVAction_Delete:
				f.remove(table, a.Key)
			default:
				f.write(table, a.Key)
				use.growthBytes += a.SizeVT() + numberBytes
			}
		}
	}
	return use
}

func (f *footprint) load(c *command.KVLoad) {
	use := tableUse{table: c.Table, growthBytes: c.SizeVT(), assigns: true}
	if len(c.Rows) > 0 {
		use.counted = [][]byte{c.Rows[0].Key}
	} else if first, _, ok := command.TakePair(c.Pairs); ok {
		use.counted = [][]byte{first.Key}
	}
	if len(c.Pairs) > 0 {
		f.version = 3
	}
	f.uses, f.bulk = []tableUse{use}, true
	f.changeTable(c.Table) // to go through its keys would slow every bulk load
	f.rows = func() rowSet {
		keys, _ := kv.LoadKeys(c) // the machine refuses a bad load
		return rowsOf(c.Table, keys...)
	}
}

func (f *footprint) rename(c *command.KVRename, use tableUse) {
	use.table = c.Table
	f.uses, f.tree = []tableUse{use}, leaseKey(c.Table, c.From)
	f.write(c.Table, c.To)
	f.remove(c.Table, c.From)
}

func renameGrowth(c *command.KVRename) int { return (len(c.To) - len(c.From)) * dc.MaxKVMove }

func (f *footprint) moveStep(c *command.KVMoveStep) {
	f.version, f.frees = 2, len(c.Records) == 0
	f.uses, f.bulk = []tableUse{{table: c.Move.GetTable()}}, c.First
	// RELEASE needs it. At FREEZE, a wait for a holder does not stop the range's writes yet.
	if c.Step == command.KVMoveStep_FREEZE || c.Step == command.KVMoveStep_RELEASE {
		f.changeTable(c.Move.Table)
	}
	if c.Step == command.KVMoveStep_ADOPT && c.Move.GetClockMs() != 0 { // the group's clock may jump
		f.changed = []shortlease.Key{{Table: c.Move.Table}, {Expires: true}}
	}
}

func (f *footprint) lock(table uint64, keys ...[]byte) {
	f.rows = func() rowSet { return rowsOf(table, keys...) }
}

// changeTable is for a command that may change any row of a table, or of the group if that is 0.
func (f *footprint) changeTable(table uint64) { f.changed = []shortlease.Key{{Table: table}} }

func (f *footprint) write(table uint64, key []byte) {
	if len(key) > 0 { // the machine refuses an empty key
		f.changed = append(f.changed, leaseKey(table, key))
	}
}

func (f *footprint) remove(table uint64, key []byte) {
	f.write(table, key)
	f.removed = append(f.removed, leaseKey(table, key))
}

func leaseKey(table uint64, key []byte) shortlease.Key {
	return shortlease.Key{Table: table, Name: string(key)}
}
