package datafs_test

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/file"
)

// A script that replaces its snapshot must not keep one that lacks its changes, and drop the good one.
func TestATreeWithLostChangesRefusesToTakeAndDropSnapshots(t *testing.T) {
	n := newRestartingNode(t)
	tree := n.data + "/tree"
	check(t, os.Mkdir(tree, 0o755))
	check(t, ctl(tree, "writeback on"))
	check(t, ctl(tree, "snapshot old"))
	n.failedTree = file.Ino(stat(t, tree).Ino)
	n.crash(t, nil)
	wantErr(t, ctl(tree, "snapshot new"), unix.EIO)
	wantErr(t, ctl(tree, "drop-snapshot old"), unix.EIO)
	check(t, ctl(n.other+"/tree", "snapshot elsewhere"))
	check(t, ctl(tree, "writeback on"))
	check(t, ctl(tree, "drop-snapshot old"))
}
