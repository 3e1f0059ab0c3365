package data

import (
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage/command"
)

// A quota is named by the inode number of its directory. Each directory entry lists the quotas that it lies in, and an
// inode counts its names by quota (docs/design/quotas.md).

func hasQuota(s *command.DataSettings) bool { return s.GetQuotaBytes() > 0 || s.GetQuotaFiles() > 0 }

// QuotasOf returns the quotas that limit the growth of a file or the entries of a directory, outermost first.
func QuotasOf(in *command.DataInode) (quotas []uint64) {
	for _, q := range in.Quotas {
		quotas = append(quotas, q.Dir)
	}
	// A directory can lie in its own quota for a moment, if it was moved into one that has just left it.
	if hasQuota(in.Settings) && len(quotas) < file.MaxNestedQuotas && !slices.Contains(quotas, in.Ino) {
		quotas = append(quotas, in.Ino)
	}
	return quotas
}

func hasSeveralNames(in *command.DataInode) bool { return !isDir(in) && in.Nlink > 1 }

// countName returns a copy of counts with one name more or less in each of quotas.
func countName(counts []*command.DataQuotaNames, quotas []uint64, by int32) []*command.DataQuotaNames {
	counts = slices.Clone(counts)
	for _, dir := range quotas {
		if i := slices.IndexFunc(counts, func(q *command.DataQuotaNames) bool { return q.Dir == dir }); i >= 0 {
			counts[i] = &command.DataQuotaNames{Dir: dir, Names: counts[i].Names + by}
		} else if len(counts) < file.MaxFileQuotas {
			counts = append(counts, &command.DataQuotaNames{Dir: dir, Names: by})
		}
	}
	return slices.DeleteFunc(counts, func(q *command.DataQuotaNames) bool { return q.Names <= 0 })
}

// enterQuotas counts a new name of in, which in.Nlink includes, and returns the quotas for its entry in dir. The caller
// stores in.
func (o *operation) enterQuotas(dir, in *command.DataInode) []uint64 {
	quotas, was := QuotasOf(dir), QuotasOf(in)
	if !hasSeveralNames(in) {
		in.Quotas = nil
	}
	in.Quotas = countName(in.Quotas, quotas, 1)
	if isDir(in) && !slices.Equal(was, QuotasOf(in)) {
		o.recount(in, was)
	}
	return quotas
}

// leaveQuotas comes before an entry of in is deleted or replaced. An inode keeps the quotas of its only name, so that
// they still limit it while it is open.
func (o *operation) leaveQuotas(dir *command.DataInode, name []byte, in *command.DataInode) {
	if len(in.GetQuotas()) == 0 || !hasSeveralNames(in) {
		return
	}
	d, _ := loadDentry(o.tx, inoOf(dir), name)
	in.Quotas = countName(in.Quotas, d.GetQuotas(), -1)
	o.put(in)
}

// recount has the quotas of dir, which were others before, passed down its tree. The caller stores dir.
func (o *operation) recount(dir *command.DataInode, was []uint64) {
	if dir.Version == 1 && inoOf(dir) != file.Root { // it has never had an entry
		return
	}
	now := QuotasOf(dir)
	for _, q := range slices.Concat(was, now) {
		changed := slices.Contains(was, q) != slices.Contains(now, q)
		if changed && !slices.Contains(dir.Recounting, q) && len(dir.Recounting) < file.MaxFileQuotas {
			dir.Recounting = append(dir.Recounting, q)
		}
	}
	o.queueRecount(dir)
}

// queueRecount starts the walk of [operation.relayout] for the sake of quotas, or restarts one that is under way.
func (o *operation) queueRecount(dir *command.DataInode) {
	at := &command.DataRelayoutProgress{}
	if row, ok := o.tx.Get(relayoutKey(inoOf(dir))); ok {
		decode("relayout", row, at)
		at.After = nil
	} else {
		at.OnlyQuotas = true
	}
	o.tx.Set(relayoutKey(inoOf(dir)), encode(at))
	o.tx.Emit(RelayoutQueued{})
}

// recountEntry gives an entry of dir and its inode the quotas of dir, and stores them if that is a change.
func (o *operation) recountEntry(dir *command.DataInode, name []byte, d *command.DataDentry, in *command.DataInode) {
	if slices.Equal(d.Quotas, QuotasOf(dir)) && (hasSeveralNames(in) || countsNames(in, countName(nil, d.Quotas, 1))) {
		return
	}
	o.leaveQuotas(dir, name, in)
	d.Quotas = o.enterQuotas(dir, in)
	o.tx.Set(dentryKey(inoOf(dir), name), encode(d))
	o.put(in)
}

// mayChangeQuota refuses a change of settings that would alter a limit set by root, or nest quotas too deeply.
func (o *operation) mayChangeQuota(dir *command.DataInode, change *command.DataSettings) error {
	was, now := dir.Settings, changedSettings(dir.Settings, change)
	locked := dir.QuotaBytesLocked && now.GetQuotaBytes() != was.GetQuotaBytes() ||
		dir.QuotaFilesLocked && now.GetQuotaFiles() != was.GetQuotaFiles()
	switch {
	case locked && o.who.GetUid() != 0:
		return dc.Errorf(dc.NotOwner, "", "", "root has set this quota, and only root can change it")
	case hasQuota(change) && len(dir.Quotas) >= file.MaxNestedQuotas:
		return dc.Errorf(dc.Invalid, "", "", "the directory lies in %d quotas, which is the limit", len(dir.Quotas))
	}
	return nil
}

// configureQuota follows a change of dir's settings, before which it had the quotas was. The caller stores dir.
func (o *operation) configureQuota(dir *command.DataInode, change *command.DataSettings, was []uint64) {
	if limit := change.GetQuotaBytes(); limit != 0 && o.who.GetUid() == 0 {
		dir.QuotaBytesLocked = limit > 0
	}
	if limit := change.GetQuotaFiles(); limit != 0 && o.who.GetUid() == 0 {
		dir.QuotaFilesLocked = limit > 0
	}
	if !slices.Equal(was, QuotasOf(dir)) {
		o.recount(dir, was)
	}
}

// One command goes on with further directories until it has dealt with so many, or has stored so many inodes.
const recountDirs, recountInodes = 32, 256

// relayoutSeveral takes the step of c, and then those of the next queued directories that need only new quotas and no
// other group. With a command for each directory, a tree of small ones would take long to count.
func (o *operation) relayoutSeveral(c *command.DataRelayout) (*command.DataResult, error) {
	res, err := o.relayout(c)
	for _, ino := range Relayouts(o.tx, file.Ino(c.Ino), recountDirs) {
		if err == nil && len(o.touched) < recountInodes && o.recountsAlone(ino) {
			_, err = o.relayout(&command.DataRelayout{Ino: uint64(ino)})
		}
	}
	return res, err
}

func (o *operation) recountsAlone(dir file.Ino) bool {
	if !o.share.Free(dir) {
		return false
	}
	at := &command.DataRelayoutProgress{}
	row, _ := o.tx.Get(relayoutKey(dir))
	decode("relayout", row, at)
	for _, next := range Entries(o.tx, dir, string(at.After)) {
		return at.OnlyQuotas && o.share.Free(file.Ino(next.Ino))
	}
	return at.OnlyQuotas
}
