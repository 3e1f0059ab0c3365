package devices

import (
	"cmp"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"
	cdispec "tags.cncf.io/container-device-interface/specs-go"

	"missingos/scheduler/jobspec"
)

// This file compares specs with the host's device files. CDI's library believes the numbers in a spec, but a driver
// can get others at each boot, or be missing after an update of the kernel.

// hostDevice returns the type and the number of the host's file for a node of a spec.
func hostDevice(n *cdispec.DeviceNode) (kind uint32, number uint64, _ error) {
	path, st := cmp.Or(n.HostPath, n.Path), unix.Stat_t{}
	if err := unix.Stat(path, &st); err != nil {
		return 0, 0, fmt.Errorf("%s: %v", path, err)
	}
	if kind = st.Mode & unix.S_IFMT; kind != unix.S_IFCHR && kind != unix.S_IFBLK && kind != unix.S_IFIFO {
		return 0, 0, fmt.Errorf("%s is not a device file", path)
	}
	return kind, st.Rdev, nil
}

// checkGPUFiles wants a GPU's own files on the host. Any other may exist only as the numbers in its spec.
func checkGPUFiles(d *device) error {
	if jobspec.GPUsInName(d.name) == 0 {
		return nil
	}
	for _, n := range d.ContainerEdits.DeviceNodes {
		if _, _, err := hostDevice(n); err != nil {
			return err
		}
	}
	return nil
}

// describeGPUFiles changes when a file of the catalog's GPUs goes, or gets another number.
func (c *Catalog) describeGPUFiles() string {
	var text strings.Builder
	for _, g := range c.gpus {
		for _, n := range editsOf([]*device{g.device}).DeviceNodes {
			kind, number, _ := hostDevice(n) // both are 0 for a missing one
			fmt.Fprintln(&text, kind, number)
		}
	}
	return text.String()
}
