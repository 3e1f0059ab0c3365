package kvfs_test

import (
	"testing"

	"missingos/fs/kvfs"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/tests/need"
)

const rowWithTTL = `mkdir t copy; echo v > t/row; setfattr -n user.dc.ttl -v 1h t/row
end() { getfattr -n user.dc.expires --only-values $1; }
`

func TestTarExtractsARowWithItsTimeToLive(t *testing.T) {
	need.Program(t, "setfattr")
	dir, _ := mount(t)
	expect(t, dir, rowWithTTL+`tar --xattrs -C t -c row | tar --xattrs -C copy -x; echo $?
cat copy/row; [ $(end t/row) = $(end copy/row) ] && echo same`, "0\nv\nsame")
}

func TestMknodMakesOnlyEmptyRows(t *testing.T) {
	need.Program(t, "python3")
	dir, _ := mount(t)
	expect(t, dir, `mkdir t; umask 027; python3 -S - <<'END'
import errno, os, stat
os.mknod('t/row', 0o666); print(stat.filemode(os.stat('t/row').st_mode), os.stat('t/row').st_size)
for path, mode in ('t/row', 0o600), ('t/fifo', stat.S_IFIFO), ('table', 0o600), ('t/.dc/file', 0o600):
    try: os.mknod(path, mode)
    except OSError as e: print(errno.errorcode[e.errno])
END`, "-rw-r----- 0\nEEXIST\nEPERM\nEPERM\nEPERM")
}

func TestACopyWhoseTimeHasPassedSucceedsAndExpiresSoon(t *testing.T) {
	need.Program(t, "setfattr")
	need.Program(t, "rsync")
	dir, _ := mount(t)
	expect(t, dir, "saved="+t.TempDir()+`/row; mkdir t; echo v > $saved
setfattr -n user.dc.expires -v 2020-01-02T03:04:05.000Z $saved
cp -a $saved t/cp && rsync -aX $saved t/rsync && tar --xattrs -C ${saved%/*} -c row | tar --xattrs -C t -x &&
	mv $saved t/mv && cat t/*
for row in t/*; do getfattr -n user.dc.ttl --only-values $row; echo; done | grep -cE '^([1-9](\.[0-9]+)?|10)s$'`,
		"v\nv\nv\nv\n4")
}

func TestTheTimeOfExpiryIsNotListedDuringAnUpgrade(t *testing.T) {
	need.Program(t, "setfattr")
	dir, s := mount(t)
	expect(t, dir, rowWithTTL+"getfattr t/row | grep user", "user.dc.expires")
	closed := dc.Formats{}.With(dc.Format016, func() error { return dc.Unsupported })
	c := client.New(client.Config{Node: 1, Nodes: wire{s.local}, Directory: wire{s.local}, Formats: closed})
	upgrading := &store{KV: client.NewKV(c, client.NewMeta(c)), local: s.local, tables: s.tables}
	expect(t, mountTree(t, kvfs.New(upgrading)), "cat t/row; getfattr t/row", "v")
}

func TestATimeThatHasPassedGivesNoRowALongerLife(t *testing.T) {
	need.Program(t, "setfattr")
	dir, _ := mount(t)
	// On a slow machine the row may have expired meanwhile.
	expect(t, dir, `mkdir t; echo v > t/row; setfattr -n user.dc.ttl -v 5s t/row
{ setfattr -n user.dc.expires -v 2020-01-02T03:04:05.000Z t/row; getfattr -n user.dc.ttl --only-values t/row; } 2>&1 |
	grep -E '^([6-9]|10)(\.[0-9]+)?s$'; echo done`, "done")
}
