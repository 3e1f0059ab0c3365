package lockfs_test

import (
	"testing"

	"missingos/tests/need"
)

func TestACopyOfARowWithATimeToLiveBecomesALockFile(t *testing.T) {
	need.Program(t, "setfattr")
	need.Program(t, "rsync")
	members(t, 1)[0].expect(t, "saved="+t.TempDir()+`/row; echo v > $saved
setfattr -n user.dc.expires -v 2020-01-02T03:04:05.000Z $saved
cp --preserve=xattr $saved cp && tar --xattrs -C ${saved%/*} -c row | tar --xattrs -x && rsync -aX ${saved%/*}/ d &&
	cat cp row d/row; getfattr cp | grep user`, "v\nv\nv\nuser.dc.version")
}

func TestMknodIsCheckedLikeACreation(t *testing.T) {
	need.Program(t, "python3")
	m := mountForUsers(t, nil)
	m.expect(t, users+`mkdir closed; mkdir -m 777 open members; echo ephemeral > members/.dc/ctl
for d in open closed members; do
	ann "/usr/bin/python3 -Sc 'import os; os.mknod(\"$d/f\", 0o640)'" 2>&1 | sed -n 's/^PermissionError.*] //p'
done; stat -c '%n %a %u %s' */f`, denied+"\nOperation not permitted\nopen/f 640 1001 0")
}
