package datafs_test

import (
	"testing"
	"time"

	"missingos/srv/data/datatest"
	"missingos/srv/data/writeback"
	"missingos/srv/dc/file"
)

// slowToCheck makes a node take some time to find out whether a file has changed.
type slowToCheck struct{ *writeback.Cache }

func (s slowToCheck) Leased(ino file.Ino) (file.Attr, time.Duration) {
	time.Sleep(10 * time.Millisecond)
	return s.Cache.Leased(ino)
}

// A node that ends a delegation gets a new claim on each mapped file, and checks the file before its first write under
// that claim. A recall must wait for that write, or the page comes after the other node's change and is refused.
func TestStoresAreHandedOverUnderANewClaim(t *testing.T) {
	c := datatest.New(t, 3)
	a, b := writeBackTree(t, mountOf(t, slowToCheck{c.Files(1)}, 1), mount(t, c, 2))
	pythonIn(t, a, b, storeThenWriteThere)
}
