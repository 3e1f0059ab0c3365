package daemons

import (
	"fmt"
	"os"
	"regexp"
	"syscall"
)

// AddStores gives each node a further disk for blocks.
func (c *Cluster) AddStores() {
	for node := 1; node <= c.Size(); node++ {
		device, store := c.path(node, "device"), c.path(node, "store")
		c.must(os.Mkdir(device, 0o755))
		c.must(os.Mkdir(store, 0o755))
		c.must(syscall.Mount("disk", device, "tmpfs", 0, fmt.Sprint("mode=755,size=", diskBytes)))
		c.T.Cleanup(func() {
			_ = syscall.Unmount(store, syscall.MNT_DETACH)
			_ = syscall.Unmount(device, syscall.MNT_DETACH)
		})
		c.plugStore(node)
		c.changeStore(node, "add")
	}
}

func (c *Cluster) plugStore(node int) {
	c.must(syscall.Mount(c.path(node, "device"), c.path(node, "store"), "", syscall.MS_BIND, ""))
}

func (c *Cluster) unplugStore(node int) {
	c.must(syscall.Unmount(c.path(node, "store"), syscall.MNT_DETACH))
	c.awaitStore(node, "missing")
}

func (c *Cluster) changeStore(node int, verb string) {
	c.Await("dcctl disk "+verb, func() error {
		_, err := c.Dcctl(node, "disk", verb, c.path(node, "store"))
		return err
	})
}

func (c *Cluster) awaitStore(node int, state string) {
	c.Await("a disk to be "+state, func() error {
		out, err := c.Dcctl(node, "disk", "ls")
		if err == nil && !regexp.MustCompile("/store +"+state).MatchString(out) {
			err = fmt.Errorf("the disks are:\n%s", out)
		}
		return err
	})
}
